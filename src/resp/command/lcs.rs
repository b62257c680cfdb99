//! `LCS`: the longest common subsequence of two values.
//!
//! Dynamic programming: the table has the result for each pair of prefixes. Time and memory are proportional to the product of
//! both lengths, so the product is limited.

use super::{keys::Keys, options::Words};
use crate::resp::{
    fail::{Done, Fail},
    wire::{
        number,
        reply::Reply,
        request::{Args, is},
    },
};

/// Cells of the table, of four bytes each: two values of 4 KiB. That takes some hundredths of a second, during which
/// other clients of the thread wait.
const CELLS_MAX: usize = 16 << 20;

/// A range of equal bytes: the positions of its first and last byte in both values.
struct Match {
    a: (usize, usize),
    b: (usize, usize),
}

impl Match {
    fn len(&self) -> usize {
        self.a.1 - self.a.0 + 1
    }
}

pub(super) fn lcs(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (mut wants_len, mut wants_matches, mut with_len, mut len_min) = (false, false, false, 0);
    let mut words = Words::new(args, 3);
    while let Some(word) = words.next() {
        match word {
            w if is(w, "LEN") => wants_len = true,
            w if is(w, "IDX") => wants_matches = true,
            w if is(w, "WITHMATCHLEN") => with_len = true,
            w if is(w, "MINMATCHLEN") => {
                let len = number::integer(words.value()?).ok_or(Fail::NOT_AN_INTEGER)?;
                len_min = usize::try_from(len).unwrap_or(0);
            }
            _ => return Err(Fail::SYNTAX),
        }
    }
    if wants_len && wants_matches {
        return Err(Fail::text("ERR If you want both the length and indexes, please just use IDX."));
    }
    if args.range(1, 3).iter().any(|key| keys.peek(key).is_some_and(|entry| entry.data_type().is_some())) {
        return Err(Fail::text("ERR The specified keys must contain string values"));
    }
    let (a, b) = (keys.get(&args[1])?, keys.get(&args[2])?);
    let (a, b) = (a.as_deref().unwrap_or_default(), b.as_deref().unwrap_or_default());
    if (a.len() + 1).saturating_mul(b.len() + 1) > CELLS_MAX {
        return Err(Fail::text(
            "ERR these values are too long for LCS: the product of their lengths is limited to 16 million",
        ));
    }
    let (common, matches) = compare(a, b);
    if wants_matches {
        let matches: Vec<_> = matches.iter().filter(|found| found.len() >= len_min).collect();
        reply.map(2);
        reply.bulk(b"matches");
        reply.array(matches.len());
        for found in matches {
            reply.array(if with_len { 3 } else { 2 });
            for (first, last) in [found.a, found.b] {
                reply.array(2);
                reply.int(first as i64);
                reply.int(last as i64);
            }
            if with_len {
                reply.int(found.len() as i64);
            }
        }
        reply.bulk(b"len");
        reply.int(common.len() as i64);
    } else if wants_len {
        reply.int(common.len() as i64);
    } else {
        reply.bulk(&common);
    }
    Ok(())
}

/// The common subsequence, and its matches, the last one first.
fn compare(a: &[u8], b: &[u8]) -> (Vec<u8>, Vec<Match>) {
    let width = b.len() + 1;
    let mut table = vec![0u32; (a.len() + 1) * width];
    for (i, x) in a.iter().enumerate() {
        for (j, y) in b.iter().enumerate() {
            let (above, here) = (i * width + j, (i + 1) * width + j + 1);
            table[here] = if x == y { table[above] + 1 } else { table[above + 1].max(table[here - 1]) };
        }
    }
    let (mut common, mut matches) = (Vec::new(), Vec::<Match>::new());
    let (mut i, mut j) = (a.len(), b.len());
    while i > 0 && j > 0 {
        if a[i - 1] == b[j - 1] {
            (i, j) = (i - 1, j - 1);
            common.push(a[i]);
            match matches.last_mut().filter(|last| (last.a.0, last.b.0) == (i + 1, j + 1)) {
                Some(last) => (last.a.0, last.b.0) = (i, j),
                None => matches.push(Match { a: (i, i), b: (j, j) }),
            }
        } else if table[(i - 1) * width + j] > table[i * width + j - 1] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    common.reverse();
    (common, matches)
}
