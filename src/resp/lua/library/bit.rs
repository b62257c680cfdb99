//! `bit`: operations on integers of 32 bits.

use mlua::{Lua, Result, Table, Variadic};

type Unary = fn(i32) -> i32;
type Binary = fn(i32, i32) -> i32;

const UNARY: [(&str, Unary); 3] = [("tobit", |x| x), ("bnot", |x| !x), ("bswap", i32::swap_bytes)];
/// The operations that take any number of operands.
const FOLDED: [(&str, Binary); 3] = [("band", |x, y| x & y), ("bor", |x, y| x | y), ("bxor", |x, y| x ^ y)];
/// The shifts and rotations, which use the lowest five bits of the count.
const SHIFTS: [(&str, Binary); 5] = [
    ("lshift", |x, n| x.wrapping_shl(n as u32)),
    ("rshift", |x, n| (x as u32).wrapping_shr(n as u32) as i32),
    ("arshift", |x, n| x.wrapping_shr(n as u32)),
    ("rol", |x, n| x.rotate_left(n as u32)),
    ("ror", |x, n| x.rotate_right(n as u32)),
];

/// Rounds a number, and keeps its lowest 32 bits: the sum has them at the end of its mantissa.
fn bits(number: f64) -> i32 {
    (number + (3u64 << 51) as f64).to_bits() as i32
}

/// Formats a number as hexadecimal. A negative number of digits asks for upper case.
fn to_hex(number: f64, digits: Option<f64>) -> String {
    let digits = digits.map_or(8, bits);
    let all = if digits < 0 { format!("{:08X}", bits(number)) } else { format!("{:08x}", bits(number)) };
    all[8 - digits.unsigned_abs().min(8) as usize..].to_owned()
}

pub(super) fn table(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    for (name, apply) in UNARY {
        table.set(name, lua.create_function(move |_, x| Ok(apply(bits(x))))?)?;
    }
    for (name, apply) in FOLDED {
        let fold = move |_: &Lua, (x, more): (f64, Variadic<f64>)| {
            Ok(more.into_iter().map(bits).fold(bits(x), apply))
        };
        table.set(name, lua.create_function(fold)?)?;
    }
    for (name, apply) in SHIFTS {
        table.set(name, lua.create_function(move |_, (x, n)| Ok(apply(bits(x), bits(n))))?)?;
    }
    table.set("tohex", lua.create_function(|_, (x, digits)| Ok(to_hex(x, digits)))?)?;
    Ok(table)
}
