//! Commands on sorted sets.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

use aft_store_redis::Reply;
use bytes::Bytes;

use super::keyspace::{Answer, Keyspace, count, number, wrong_arguments};

/// The members of a sorted set with their scores.
pub(super) type SortedSet = BTreeMap<Bytes, Score>;

/// The score of a member. It is never NaN.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Score(f64);

impl Score {
    fn read(word: &[u8]) -> Answer<Self> {
        let text = std::str::from_utf8(word).unwrap_or_default();
        let score = text.parse().ok().filter(|score: &f64| !score.is_nan());
        score.map(Self).ok_or_else(|| "ERR value is not a valid float".to_owned())
    }

    /// Redis prints 17 significant digits. This suffices for whole numbers and for halves.
    fn reply(self) -> Reply {
        Reply::Bytes(self.0.to_string().into())
    }
}

/// A bound of a range of scores, such as `(5` or `+inf`.
fn bound(word: &[u8]) -> Answer<Bound<f64>> {
    let score = |word| Score::read(word).map_err(|_| "ERR min or max is not a float".to_owned());
    match word {
        [b'(', word @ ..] => Ok(Bound::Excluded(score(word)?.0)),
        word => Ok(Bound::Included(score(word)?.0)),
    }
}

/// A bound of a range of members.
enum MemberBound {
    /// `-`
    First,
    /// `+`
    Last,
    /// `[member` or `(member`
    At { member: Bytes, is_included: bool },
}

impl MemberBound {
    fn read(word: &[u8]) -> Answer<Self> {
        let at =
            |member, is_included| Self::At { member: Bytes::copy_from_slice(member), is_included };
        match word {
            b"-" => Ok(Self::First),
            b"+" => Ok(Self::Last),
            [b'[', member @ ..] => Ok(at(member, true)),
            [b'(', member @ ..] => Ok(at(member, false)),
            _ => Err("ERR min or max not valid string range item".to_owned()),
        }
    }

    /// Whether a member lies on this side of the bound, or at an included bound.
    fn admits(&self, member: &Bytes, side: Ordering) -> bool {
        match self {
            Self::First => side == Ordering::Greater,
            Self::Last => side == Ordering::Less,
            Self::At { member: at, is_included } => match member.cmp(at) {
                Ordering::Equal => *is_included,
                order => order == side,
            },
        }
    }
}

/// The numbers of `LIMIT offset count`.
fn limit(options: &[&[u8]]) -> Answer<(usize, usize)> {
    let place = options.iter().position(|word| word.eq_ignore_ascii_case(b"LIMIT"));
    let (skip, most) = match place.map(|place| &options[place + 1..]) {
        Some([skip, most, ..]) => (number(skip)?, number(most)?),
        Some(_) => return Err("ERR syntax error".to_owned()),
        None => (0, -1),
    };
    let or_all = |number: i64| usize::try_from(number).unwrap_or(usize::MAX);
    Ok((or_all(skip), or_all(most)))
}

impl Keyspace {
    /// `ZADD key score member`, and `ZADD key XX INCR 0 member`, which reads a score
    pub fn zadd(&mut self, args: &[&[u8]]) -> Answer {
        if let [key, b"XX", b"INCR", b"0", member] = args {
            let score = self.read::<SortedSet>(key)?.and_then(|set| set.get(*member));
            return Ok(score.map_or(Reply::Nil, |score| score.reply()));
        }
        let [key, score, member] = args else { return Err(wrong_arguments()) };
        let score = Score::read(score)?;
        self.change(key, |set: &mut SortedSet| {
            Reply::Int(set.insert(Bytes::copy_from_slice(member), score).is_none().into())
        })
    }

    pub fn zrem(&mut self, args: &[&[u8]]) -> Answer {
        let [key, members @ ..] = args else { return Err(wrong_arguments()) };
        self.change(key, |set: &mut SortedSet| {
            count(members.iter().filter(|member| set.remove(**member).is_some()).count())
        })
    }

    pub fn zcard(&mut self, args: &[&[u8]]) -> Answer {
        let [key] = args else { return Err(wrong_arguments()) };
        Ok(count(self.read::<SortedSet>(key)?.map_or(0, SortedSet::len)))
    }

    /// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
    pub fn zrangebyscore(&mut self, args: &[&[u8]]) -> Answer {
        let [key, min, max, rest @ ..] = args else { return Err(wrong_arguments()) };
        let range = (bound(min)?, bound(max)?);
        let with_scores = rest.iter().any(|word| word.eq_ignore_ascii_case(b"WITHSCORES"));
        let (skip, most) = limit(rest)?;
        let set = self.read::<SortedSet>(key)?.into_iter().flatten();
        let is_in = |score: f64| std::ops::RangeBounds::contains(&range, &score);
        let mut found: Vec<_> = set.filter(|(_, score)| is_in(score.0)).collect();
        found.sort_by(|(a, x), (b, y)| x.0.total_cmp(&y.0).then_with(|| a.cmp(b)));
        let found = found.into_iter().skip(skip).take(most);
        let replies = found.flat_map(|(member, score)| {
            let score = with_scores.then(|| score.reply());
            std::iter::once(Reply::Bytes(member.clone())).chain(score)
        });
        Ok(Reply::List(replies.collect()))
    }

    /// `ZRANGEBYLEX key min max [LIMIT offset count]`, for sets whose members all have the same score.
    pub fn zrangebylex(&mut self, args: &[&[u8]]) -> Answer {
        let [key, min, max, rest @ ..] = args else { return Err(wrong_arguments()) };
        let (skip, most) = limit(rest)?;
        Ok(Reply::List(self.between(key, min, max)?.into_iter().skip(skip).take(most).collect()))
    }

    /// `ZREVRANGEBYLEX key max min [LIMIT offset count]`, for the same sets.
    pub fn zrevrangebylex(&mut self, args: &[&[u8]]) -> Answer {
        let [key, max, min, rest @ ..] = args else { return Err(wrong_arguments()) };
        let (skip, most) = limit(rest)?;
        Ok(Reply::List(
            self.between(key, min, max)?.into_iter().rev().skip(skip).take(most).collect(),
        ))
    }

    fn between(&mut self, key: &[u8], min: &[u8], max: &[u8]) -> Answer<Vec<Reply>> {
        let (min, max) = (MemberBound::read(min)?, MemberBound::read(max)?);
        let members = self.read::<SortedSet>(key)?.into_iter().flat_map(SortedSet::keys);
        let found = members.filter(|member| {
            min.admits(member, Ordering::Greater) && max.admits(member, Ordering::Less)
        });
        Ok(found.cloned().map(Reply::Bytes).collect())
    }
}
