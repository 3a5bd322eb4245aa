//! Formats the startup banner and member lists.

mod banner;
pub(crate) mod members;

pub(crate) use banner::{Banner, StartKind};

/// The output format for results and errors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Output {
    /// One JSON object, or one per line for streaming output.
    Json,
    /// Human-readable text.
    #[default]
    #[value(aliases = ["raw", "simple"])]
    Table,
}

impl Output {
    /// Returns whether the output is JSON.
    pub(crate) fn is_json(self) -> bool {
        self == Output::Json
    }
}
