//! Recognises values that cannot be compressed: by their first bytes, or because all byte values are
//! about equally frequent.

/// Offset and bytes that a format begins with. Only formats that are common in caches.
const MAGICS: &[(usize, &[u8])] = &[
    (0, b"\x28\xb5\x2f\xfd"),   // zstd
    (0, b"\x1f\x8b\x08"),       // gzip
    (0, b"\x04\x22\x4d\x18"),   // lz4
    (0, b"\xfd7zXZ\x00"),       // xz
    (0, b"7z\xbc\xaf\x27\x1c"), // 7z
    (4, b"1AY&SY"),             // bzip2
    (0, b"PK\x03\x04"),         // zip, and documents that are zips
    (0, b"\xff\xd8\xff"),       // JPEG
    (0, b"\x89PNG\r\n\x1a\n"),  // PNG
    (0, b"GIF87a"),             // GIF
    (0, b"GIF89a"),             // GIF
    (8, b"WEBP"),               // WebP, in RIFF
    (4, b"ftyp"),               // MP4, MOV, AVIF, HEIC
    (0, b"\x1a\x45\xdf\xa3"),   // Matroska, WebM
    (0, b"OggS"),               // Ogg
    (0, b"fLaC"),               // FLAC
    (0, b"ID3\x03"),            // MP3
    (0, b"ID3\x04"),            // MP3
    (0, b"wOFF"),               // web fonts
    (0, b"wOF2"),               // web fonts
];

pub(super) fn is_compressed(value: &[u8]) -> bool {
    MAGICS.iter().any(|(at, magic)| value.get(*at..).is_some_and(|rest| rest.starts_with(magic)))
}

/// Length of the sample that is checked first: it reveals nearly all compressible values.
const SAMPLE_LEN: usize = 512;

/// Random data, as in encrypted and compressed values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Noise {
    Bytes,
    /// In 64 symbols.
    Base64,
}

/// Recognises noise by its byte frequencies, in a quarter of the time of a compression. Finds none below 512 bytes.
pub(super) fn noise_in(value: &[u8]) -> Option<Noise> {
    let middle = value.len().saturating_sub(SAMPLE_LEN) / 2;
    let noise = even_spread::<1>(value.get(middle..middle + SAMPLE_LEN)?)?;
    // Base64 repeats in groups of four symbols, so one of each group reveals a repetition too.
    let is_sampled = noise == Noise::Base64 && value.len() >= 4 * SAMPLE_LEN;
    if is_sampled { even_spread::<4>(value) } else { even_spread::<1>(value) }.filter(|whole| *whole == noise)
}

/// The sum of the squares of the frequencies is compared with that of `n` random draws from `k` symbols, which is
/// `n + n (n - 1) / k`, within four standard deviations. A lower sum is not noise either, but a pattern.
fn even_spread<const STRIDE: usize>(bytes: &[u8]) -> Option<Noise> {
    // Wrapping saves the checks for overflow: the callers pass less than 32 KiB.
    let mut counts = [0u32; 256];
    for group in bytes.as_chunks::<STRIDE>().0 {
        let count = &mut counts[usize::from(group[0])];
        *count = count.wrapping_add(1);
    }
    let squares = counts.iter().fold(0, |sum: u32, count| sum.wrapping_add(count.wrapping_mul(*count)));
    let n = (bytes.len() / STRIDE) as u32;
    // A standard deviation is n / k times the root of 2 (k - 1).
    let is_even = |k: u32, four_roots: u32| squares.abs_diff(n + n * (n - 1) / k) <= n * four_roots / k;
    if is_even(256, 91) {
        return Some(Noise::Bytes);
    }
    // Padding and quotes add a few symbols.
    (is_even(64, 45) && counts.iter().filter(|count| **count > 0).count() <= 68).then_some(Noise::Base64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    fn is_noise(value: &[u8]) -> bool {
        noise_in(value).is_some()
    }

    #[test]
    fn base64_of_noise_is_known_unless_it_repeats() {
        let base64 = |seed, len| Vec::from_iter(noise(seed, len).iter().map(|byte| b'0' + byte % 64));
        for len in [1024, 4096, 30_000] {
            let known = (0..50).filter(|&seed| noise_in(&base64(seed, len)) == Some(Noise::Base64)).count();
            assert!(known >= 48, "len={len} known={known} of 50");
            assert_eq!(noise_in(&base64(7, len / 4).repeat(4)), None, "len={len}");
        }
    }

    fn noise(seed: u8, len: usize) -> Vec<u8> {
        // Two halves that differ, as those of a real seed do.
        let mut random = Random::from_seed(std::array::from_fn(|n| seed + 64 * (n / 16) as u8));
        (0..len.div_ceil(8)).flat_map(|_| random.next_u64().to_le_bytes()).take(len).collect()
    }

    #[test]
    fn noise_is_known_and_what_shrinks_is_not_noise() {
        for len in [512, 1000, 1024, 4096, 30_000] {
            let known = (0..50).filter(|&seed| is_noise(&noise(seed, len))).count();
            assert!(known >= 48, "len={len} known={known} of 50");
            let noise = noise(7, len);
            let hex: Vec<u8> = noise.iter().flat_map(|b| format!("{b:02x}").into_bytes()).take(len).collect();
            let halves = [&noise[..len / 2], &noise[..len / 2]].concat();
            let counting: Vec<u8> = (0..len).map(|n| n as u8).collect();
            let numbers: Vec<u8> =
                noise.chunks(2).flat_map(|b| [b[0], b[0] ^ b[1], 0, 0]).take(len).collect();
            for (name, value) in
                [("hex", hex), ("halves", halves), ("counting", counting), ("numbers", numbers)]
            {
                assert!(!is_noise(&value), "{name} len={len}");
            }
        }
        assert!(!is_noise(&noise(1, 511)));
        assert!(!is_noise(b""));
    }

    #[test]
    fn media_and_archives_are_known_and_text_is_not() {
        for start in [&b"\xff\xd8\xff\xe0\0\x10JFIF"[..], b"RIFF\x24\0\0\0WEBPVP8 ", b"\0\0\0\x20ftypisom"] {
            assert!(is_compressed(start), "{start:?}");
        }
        for start in [&b""[..], b"PK", b"{\"type\":\"ftyp\"}", b"RIFF\x24\0\0\0WAVEfmt ", b"GIF is a format"]
        {
            assert!(!is_compressed(start), "{start:?}");
        }
    }
}
