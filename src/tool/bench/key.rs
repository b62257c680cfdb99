//! The names of the keys of a load.

/// Length of a key.
pub const KEY_LEN: usize = 16;

/// The key of a number below 10^12: `key:` and twelve digits.
pub fn key(number: u64) -> [u8; KEY_LEN] {
    let mut key = *b"key:000000000000";
    let (mut at, mut rest) = (KEY_LEN, number);
    while rest > 0 && at > 4 {
        at -= 1;
        key[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_one_length_and_are_distinct() {
        assert_eq!(&key(0), b"key:000000000000");
        assert_eq!(&key(123), b"key:000000000123");
        assert_eq!(&key(999_999_999_999), b"key:999999999999");
    }
}
