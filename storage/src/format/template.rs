//! Format version 4: the value of a put, with the ranks of some elements of a list in place of their bytes. It is the content of
//! the step `move` (`format::collection`).
//!
//! ```text
//! template   u8      the type tag of the value: a whole collection, or an edit of one
//!            text    varint length, bytes of the value
//!            then, up to the end, any number of:
//!            varint  the rank of an element, whose bytes continue the value
//!            text
//! ```

use super::{
    Defect,
    reader::{Reader, put_varint},
};
use crate::limits::VALUE_LEN_MAX;

/// `moved`: slices of `value` in their order, each with its rank.
pub(crate) fn encode(type_tag: u8, value: &[u8], moved: &[(&[u8], usize)]) -> Vec<u8> {
    let (mut out, mut at) = (vec![type_tag], 0);
    for (element, rank) in moved {
        let start = element.as_ptr().addr() - value.as_ptr().addr();
        put_text(&mut out, &value[at..start]);
        put_varint(&mut out, *rank as u64);
        at = start + element.len();
    }
    put_text(&mut out, &value[at..]);
    out
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    put_varint(out, text.len() as u64);
    out.extend_from_slice(text);
}

/// Returns the type tag and the value, both unchecked.
pub(crate) fn fill<'e>(
    template: &[u8],
    mut element_at: impl FnMut(usize) -> Option<&'e [u8]>,
) -> Result<(u8, Vec<u8>), Defect> {
    let mut r = Reader::new(template);
    let (type_tag, mut value) = (r.u8()?, Vec::new());
    loop {
        let len = r.length(usize::MAX)?;
        value.extend_from_slice(r.bytes(len)?);
        if r.remaining() == 0 {
            return Ok((type_tag, value));
        }
        let element = element_at(r.length(usize::MAX / 2)?);
        let fits = |element: &&[u8]| value.len() + element.len() <= VALUE_LEN_MAX;
        value.extend_from_slice(element.filter(fits).ok_or(Defect::Length)?);
    }
}

/// The ranks of the elements that a template needs.
pub(crate) fn ranks(template: &[u8]) -> Result<Vec<usize>, Defect> {
    let mut ranks = Vec::new();
    fill(template, |rank| {
        ranks.push(rank);
        Some(&[])
    })?;
    Ok(ranks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_round_trips_unless_it_is_truncated_or_lacks_an_element() {
        let value = b"a one b two";
        let template = encode(1, value, &[(&value[2..5], 1), (&value[8..], 0)]);
        let list = [&b"two"[..], b"one"];
        assert_eq!(fill(&template, |rank| list.get(rank).copied()), Ok((1, value.to_vec())));
        assert_eq!(fill(&template, |rank| list[..1].get(rank).copied()), Err(Defect::Length));
        assert_eq!(ranks(&template), Ok(vec![1, 0]));
        assert_eq!(ranks(&template[..template.len() - 1]), Err(Defect::Truncated));
    }
}
