//! Test data that several modules share.

pub(crate) use hstore_fake_node::fixtures::{cluster, member};

use crate::input::Input;

pub(crate) const PLAIN: Input = Input {
    base64: false,
    stdin: false,
};
