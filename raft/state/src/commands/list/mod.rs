//! Commands on lists.

use super::args::{RedisArgParser, SYNTAX_ERROR};
use crate::failure::Failure;
use crate::values::list::ListEnd;

pub mod change;
pub mod get;
pub mod pop;
pub mod push;

impl ListEnd {
    /// Takes `LEFT` or `RIGHT`.
    fn parse(args: &mut RedisArgParser<'_>) -> Result<Self, Failure> {
        match args.next_word_uppercased().as_deref() {
            Some("LEFT") => Ok(Self::Left),
            Some("RIGHT") => Ok(Self::Right),
            Some(_) => Err(SYNTAX_ERROR),
            None => Err(args.arity_error()),
        }
    }
}
