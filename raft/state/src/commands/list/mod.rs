//! Commands on lists.

use super::args::{Args, SYNTAX_ERROR};
use crate::failure::Failure;
use crate::values::list::End;

pub mod change;
pub mod get;
pub mod pop;
pub mod push;

impl End {
    /// Takes `LEFT` or `RIGHT`.
    fn parse(args: &mut Args<'_>) -> Result<Self, Failure> {
        match args.option().as_deref() {
            Some("LEFT") => Ok(Self::Left),
            Some("RIGHT") => Ok(Self::Right),
            Some(_) => Err(SYNTAX_ERROR),
            None => Err(args.wrong_number()),
        }
    }
}
