//! `folio serve`.

use crate::output::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct Serve {}

impl Serve {
    pub(crate) fn run(self) -> Result<(), Failure> {
        Err(Failure::begin(format_args!("{self:?} is not available in this build")))
    }
}
