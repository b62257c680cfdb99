//! `INCREX`: adds to a number within bounds, and changes its deadline. It replies with the number, and with what was added.

use super::{
    expiry::{self, Unit},
    keys::Keys,
    options::Words,
};
use crate::resp::{
    fail::{Done, Fail},
    wire::{
        number,
        reply::{Proto, Reply},
        request::{Args, is},
    },
};

const CROSSED_BOUNDS: Fail = Fail::text("ERR LBOUND can't be greater than UBOUND");
const OVERFLOW: Fail = Fail::text("ERR applied increment would overflow");

#[derive(Debug, Default)]
struct Options<'a> {
    by: Option<&'a [u8]>,
    is_float: bool,
    low: Option<&'a [u8]>,
    high: Option<&'a [u8]>,
    /// Clamps a result to the bounds. If false, a result beyond them changes nothing.
    saturates: bool,
    expiry: Option<(Unit, &'a [u8])>,
    persists: bool,
    /// The option `ENX`: keep an existing deadline.
    keeps_deadline: bool,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>) -> Result<Options<'a>, Fail> {
        let (mut o, mut words) = (Options::default(), Words::new(args, 2));
        while let Some(word) = words.next() {
            let has_no_expiry = o.expiry.is_none() && !o.persists;
            match word {
                w if (is(w, "BYINT") || is(w, "BYFLOAT")) && o.by.is_none() => {
                    (o.by, o.is_float) = (Some(words.value()?), is(w, "BYFLOAT"))
                }
                w if is(w, "LBOUND") && o.low.is_none() => o.low = Some(words.value()?),
                w if is(w, "UBOUND") && o.high.is_none() => o.high = Some(words.value()?),
                w if is(w, "SATURATE") && !o.saturates => o.saturates = true,
                w if is(w, "ENX") && !o.persists && !o.keeps_deadline => o.keeps_deadline = true,
                w if is(w, "PERSIST") && has_no_expiry && !o.keeps_deadline => o.persists = true,
                w => {
                    o.expiry = Some((
                        Unit::of_option(w).filter(|_| has_no_expiry).ok_or(Fail::SYNTAX)?,
                        words.value()?,
                    ))
                }
            }
        }
        if o.keeps_deadline && o.expiry.is_none() {
            Err(Fail::text("ERR ENX flag requires an expiration"))
        } else {
            Ok(o)
        }
    }

    /// The increment and the bounds.
    fn numbers<T: Copy + PartialOrd>(
        &self,
        parse: fn(&[u8]) -> Option<T>,
        kind: &str,
        mut numbers: [T; 3],
    ) -> Result<[T; 3], Fail> {
        for ((name, word), number) in [("Increment", self.by), ("LBOUND", self.low), ("UBOUND", self.high)]
            .into_iter()
            .zip(&mut numbers)
        {
            *number = word
                .map_or(Some(*number), parse)
                .ok_or_else(|| Fail::error(format_args!("{name} is not {kind}")))?;
        }
        if numbers[1] > numbers[2] { Err(CROSSED_BOUNDS) } else { Ok(numbers) }
    }
}

pub(super) fn increx(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (options, key) = (Options::parse(args)?, &args[1]);
    let deadline = options
        .expiry
        .map(|(unit, number)| expiry::deadline("increx", unit, number, keys.now()))
        .transpose()?;
    reply.array(2);
    let is_written = if options.is_float {
        add_float(keys, key, &options, reply)
    } else {
        add_integer(keys, key, &options, reply)
    }?;
    let changes_deadline = match keys.deadline(key).flatten() {
        Some(_) => options.persists || deadline.is_some() && !options.keeps_deadline,
        None => deadline.is_some(),
    };
    if is_written && changes_deadline {
        keys.expire(key, deadline);
    }
    Ok(())
}

/// Adds an integer. Returns whether the key was written.
fn add_integer(
    keys: &mut Keys<'_, '_>,
    key: &[u8],
    options: &Options<'_>,
    reply: &mut Reply<'_>,
) -> Result<bool, Fail> {
    let [by, low, high] =
        options.numbers(number::integer, "an integer or out of range", [1, i64::MIN, i64::MAX])?;
    let before =
        keys.get(key)?.map_or(Some(0), |value| number::integer(&value)).ok_or(Fail::NOT_AN_INTEGER)?;
    let bounded = before.saturating_add(by).clamp(low, high);
    let is_written = options.saturates || before.checked_add(by) == Some(bounded);
    let added = if is_written { bounded.checked_sub(before).ok_or(OVERFLOW)? } else { 0 };
    reply.int(if is_written { keys.add(key, added)? } else { before });
    reply.int(added);
    Ok(is_written)
}

/// Adds a float, like [`add_integer`]. Computes on decimal text, which keeps decimal fractions exact.
fn add_float(
    keys: &mut Keys<'_, '_>,
    key: &[u8],
    options: &Options<'_>,
    reply: &mut Reply<'_>,
) -> Result<bool, Fail> {
    let [by, low, high] =
        options.numbers(number::float, "a valid float", [1.0, f64::NEG_INFINITY, f64::INFINITY])?;
    if by.is_infinite() {
        return Err(Fail::text("ERR BYFLOAT increment cannot be Infinity"));
    }
    let add = |one: &[u8], other: &[u8]| {
        number::add_floats(one, other).ok_or(Fail::NOT_A_FLOAT)?.map_err(|_| OVERFLOW)
    };
    let before = add(keys.get(key)?.as_deref().unwrap_or(b"0"), b"0")?;
    let sum = add(before.as_bytes(), options.by.unwrap_or_default())?;
    let value = number::float(sum.as_bytes());
    let crossed = options.low.filter(|_| value < Some(low)).or(options.high.filter(|_| value > Some(high)));
    let is_written = crossed.is_none() || options.saturates;
    let after = if is_written { crossed.map_or(Ok(sum), |bound| add(bound, b"0"))? } else { before.clone() };
    let negated = before.strip_prefix('-').map_or_else(|| format!("-{before}"), str::to_owned);
    let added = add(after.as_bytes(), negated.as_bytes())?;
    if is_written {
        keys.change("incrbyfloat", key, after.as_bytes())?;
    }
    match reply.proto() {
        Proto::Two => reply.bulks([&after, &added]),
        Proto::Three => reply.raw(format!(",{after}\r\n,{added}\r\n").as_bytes()),
    }
    Ok(is_written)
}
