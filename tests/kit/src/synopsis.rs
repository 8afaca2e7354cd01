//! Draws the words of a command from its synopsis. The tests of backups and of the memory limit use this file too.

use rand::{Rng, RngExt};

/// A part of a synopsis.
#[derive(Debug)]
pub enum Syntax {
    Word(&'static str),
    Optional(Vec<Self>),
    /// `|`. How many words on either side it chooses between, only the operation's parser knows.
    Or,
}

/// Whether a word of a synopsis stands for itself.
pub fn is_keyword(word: &str) -> bool {
    !word.starts_with(|c: char| c.is_ascii_lowercase()) && !["[", "]", "|", "..."].contains(&word)
}

pub fn tokens(synopsis: &'static str) -> impl Iterator<Item = &'static str> {
    let parts = synopsis.split(' ').flat_map(|word| word.split_inclusive(['[', ']', '|']));
    parts
        .flat_map(|part| <[_; 2]>::from(part.split_at(part.trim_end_matches(['[', ']', '|']).len())))
        .filter(|it| !it.is_empty())
}

pub fn parse_synopsis(tokens: &mut impl Iterator<Item = &'static str>) -> Vec<Syntax> {
    let mut parts = Vec::new();
    loop {
        parts.push(match tokens.next() {
            None | Some("]") => return parts,
            Some("[") => Syntax::Optional(parse_synopsis(tokens)),
            Some("|") => Syntax::Or,
            Some("...") => continue,
            Some(word) => Syntax::Word(word),
        });
    }
}

pub fn draw_words(syntax: &[Syntax], random: &mut dyn Rng) -> Vec<&'static str> {
    let (mut drawn, mut skipping) = (Vec::new(), 0);
    for part in syntax {
        match part {
            Syntax::Or => {
                let count = [1, 1, 1, 1, 2, 2, 3, 4][random.random_range(0..8)];
                if random.random() {
                    skipping = count;
                } else {
                    drawn.truncate(drawn.len().saturating_sub(count));
                    skipping = 0;
                }
            }
            _ if 0 < skipping => skipping -= 1,
            Syntax::Word(word) => drawn.push(vec![*word]),
            Syntax::Optional(inner) => {
                drawn.push(if random.random_bool(0.4) { draw_words(inner, random) } else { Vec::new() })
            }
        }
    }
    drawn.concat()
}
