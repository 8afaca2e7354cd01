//! Union, intersection and difference of sets.

use steadfast_codec::types::Key;

use crate::commands::args::{Args, SYNTAX_ERROR, integer};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Read, Run, Write};
use crate::context::{ReplyBudget, VisitBudget};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::collection::Content;
use crate::values::map::Pair;
use crate::values::sequence::Item;
use crate::values::set::Set;

pub(crate) const SUNION: Operation = Operation {
    name: "SUNION",
    words: "key [key ...]",
    summary: "Returns the union of sets.",
    category: Category::Set,
    keys: Keys::ALL,
    cost: Cost::KEYS.searching(),
    run: Run::Read(|args| read(args, union)),
};

pub(crate) const SINTER: Operation = Operation {
    name: "SINTER",
    summary: "Returns the intersection of sets.",
    run: Run::Read(|args| read(args, common)),
    ..SUNION
};

pub(crate) const SDIFF: Operation = Operation {
    name: "SDIFF",
    summary: "Returns the difference between the first set and the others.",
    run: Run::Read(|args| read(args, difference)),
    ..SUNION
};

pub(crate) const SUNIONSTORE: Operation = Operation {
    name: "SUNIONSTORE",
    words: "destination key [key ...]",
    summary: "Stores the union of sets and returns its size.",
    category: Category::Set,
    keys: Keys::ALL,
    cost: Cost::KEYS,
    run: Run::Copy(|args| store(args, union)),
};

pub(crate) const SINTERSTORE: Operation = Operation {
    name: "SINTERSTORE",
    summary: "Stores the intersection of sets and returns its size.",
    run: Run::Copy(|args| store(args, common)),
    ..SUNIONSTORE
};

pub(crate) const SDIFFSTORE: Operation = Operation {
    name: "SDIFFSTORE",
    summary: "Stores the difference of sets and returns its size.",
    run: Run::Copy(|args| store(args, difference)),
    ..SUNIONSTORE
};

pub(crate) const SINTERCARD: Operation = Operation {
    name: "SINTERCARD",
    words: "numkeys key [key ...] [LIMIT limit]",
    summary: "Returns the size of the intersection of sets, up to a limit.",
    category: Category::Set,
    keys: Keys::COUNTED,
    cost: Cost::KEYS.searching(),
    run: Run::Read(|args| {
        let too_few = Failure::invalid("Number of keys can't be greater than number of args");
        let none = "numkeys should be greater than 0";
        let (keys, limit) = (args.counted_keys(none.into(), none.into(), too_few)?, limit(args)?);
        Ok(Box::new(move |view| {
            let sets = sets(&keys, |key| view.find(key))?;
            Ok(Output::count(common(&sets, view.visits())?.len().min(limit)))
        }))
    }),
};

/// Parses the options of `SINTERCARD` and `ZINTERCARD`.
pub fn limit(args: &mut Args<'_>) -> Result<usize, Failure> {
    let mut limit = 0;
    while let Some(option) = args.option() {
        if option != "LIMIT" || args.left() == 0 {
            return Err(SYNTAX_ERROR);
        }
        let parsed = integer(args.bytes()?).and_then(|limit| usize::try_from(limit).ok());
        limit = parsed.ok_or("LIMIT can't be negative")?;
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}

/// Combines several sets, some of which may be missing. Yields each member once.
type Combine = for<'a> fn(&[Option<&'a Set>], VisitBudget<'_>) -> Result<Vec<Item<'a>>, Failure>;

fn read(args: &mut Args<'_>, combine: Combine) -> Result<Read, Failure> {
    let keys = args.keys()?;
    Ok(Box::new(move |view| {
        let sets = sets(&keys, |key| view.find(key))?;
        members(combine(&sets, view.visits())?, view.room())
    }))
}

fn members(members: Vec<Item<'_>>, mut room: ReplyBudget) -> Result<Output, Failure> {
    let instead = "store them with SUNIONSTORE and its like, and read that in parts with SSCAN";
    let members =
        members.into_iter().map(|member| room.take(Output::Bytes(member.to_bytes()), instead));
    Ok(Output::Set(members.collect::<Result<_, _>>()?))
}

fn store(args: &mut Args<'_>, combine: Combine) -> Result<Write, Failure> {
    let (destination, keys) = (args.key()?, args.keys()?);
    Ok(Box::new(move |edit| {
        let mut set = Set::default();
        let sets = sets(&keys, |key| edit.find(key))?;
        for member in combine(&sets, edit.visits())? {
            set.add(member.bytes());
        }
        let count = set.len();
        edit.put_content(&destination, Content::Collection(set.into()), None);
        Ok(Output::count(count))
    }))
}

fn sets<'a>(
    keys: &[Key],
    find: impl Fn(&Key) -> Result<Option<&'a Set>, Failure>,
) -> Result<Vec<Option<&'a Set>>, Failure> {
    keys.iter().map(find).collect()
}

fn names(set: &Set) -> impl Iterator<Item = Item<'_>> {
    set.iter().map(|Pair { name, .. }| name)
}

fn union<'a>(
    sets: &[Option<&'a Set>],
    mut visits: VisitBudget<'_>,
) -> Result<Vec<Item<'a>>, Failure> {
    let sets = || sets.iter().copied().flatten();
    visits.take(sets().map(|set| set.len()).sum())?;
    let mut members: Vec<_> = sets().flat_map(names).collect();
    members.sort_unstable_by_key(|member| member.bytes());
    members.dedup_by_key(|member| member.bytes());
    Ok(members)
}

fn common<'a>(
    sets: &[Option<&'a Set>],
    mut visits: VisitBudget<'_>,
) -> Result<Vec<Item<'a>>, Failure> {
    let all: Option<Vec<&Set>> = sets.iter().copied().collect();
    let smallest = all.iter().flatten().copied().min_by_key(|set| set.len());
    let Some(smallest) = smallest else { return Ok(Vec::new()) };
    visits.take(smallest.len().saturating_mul(sets.len()))?;
    let is_common =
        |member: &Item<'_>| sets.iter().copied().flatten().all(|set| set.contains(member.bytes()));
    Ok(names(smallest).filter(is_common).collect())
}

fn difference<'a>(
    sets: &[Option<&'a Set>],
    mut visits: VisitBudget<'_>,
) -> Result<Vec<Item<'a>>, Failure> {
    let Some(first) = sets.first().copied().flatten() else { return Ok(Vec::new()) };
    visits.take(first.len().saturating_mul(sets.len()))?;
    let is_alone = |member: &Item<'_>| {
        !sets[1..].iter().copied().flatten().any(|set| set.contains(member.bytes()))
    };
    Ok(names(first).filter(is_alone).collect())
}
