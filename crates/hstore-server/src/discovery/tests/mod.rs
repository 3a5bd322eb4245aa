//! Tests of the agreement on a bootstrap.

mod agreement;
mod simulation;
