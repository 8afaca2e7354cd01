//! Checkers against each other, against brute force, against a checker of somebody else, and against
//! histories whose verdicts are known.

mod banks;
mod histories;
mod lists;
mod registers;
