//! Huffman string decoding (RFC 7541, section 5.2). The server never Huffman-encodes.
//!
//! Invariants:
//! - A valid string ends with at most seven padding bits, all ones, and never contains EOS.
//! - The output is at most 8/5 the size of the input, because the shortest code has five bits.

mod codes;

use codes::{BITS_MAX, CODES, SHORT_BITS};

use super::Malformed;

/// Padding only completes the last byte.
const PADDING_BITS_MAX: u32 = 7;

/// Decodes `string` and appends the result to `out`.
pub(super) fn decode(string: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
    out.reserve(string.len() / 5 * 8 + 8);
    let mut bits = BitReader {
        word: 0,
        len: 0,
        rest: string,
    };
    loop {
        bits.refill();
        let (symbol, len) = next_symbol(bits.peek_32()).ok_or(Malformed)?;
        if len > bits.len {
            break;
        }
        out.push(symbol);
        bits.word <<= len;
        bits.len -= len;
    }
    // The remaining bits are an incomplete code, so they must be padding.
    if bits.len > PADDING_BITS_MAX || bits.word.leading_ones() != bits.len {
        return Err(Malformed);
    }
    Ok(())
}

/// Returns the symbol at the start of `word` and its code length, or `None` for EOS.
fn next_symbol(word: u32) -> Option<(u8, u32)> {
    let short = CODES.short.get((word >> (32 - SHORT_BITS)) as usize)?;
    if short.bits > 0 {
        return Some((short.symbol, u32::from(short.bits)));
    }
    (SHORT_BITS + 1..=BITS_MAX).find_map(|bits| {
        let row = CODES.rows.get(bits as usize)?;
        if word >= row.end {
            return None;
        }
        let offset = (word >> (32 - bits)).checked_sub(row.first)?;
        let symbol = CODES.symbols.get(row.index + offset as usize)?;
        Some((*symbol, bits))
    })
}

/// The bits that remain to be decoded.
///
/// Invariant: `word` is zero after its first `len` bits. Those zeros can only complete a code
/// longer than `len`; they never affect a code that ends within the valid bits.
struct BitReader<'a> {
    /// The next bits, most significant first.
    word: u64,
    /// The number of valid bits in `word`.
    len: u32,
    /// Input not yet loaded into `word`.
    rest: &'a [u8],
}

impl BitReader<'_> {
    /// Buffers at least 32 bits, enough for any code, unless the input ends first.
    fn refill(&mut self) {
        if self.len > 32 {
            return;
        }
        if let Some((four, rest)) = self.rest.split_first_chunk() {
            self.word |= u64::from(u32::from_be_bytes(*four)) << (32 - self.len);
            self.len += 32;
            self.rest = rest;
            return;
        }
        // At most three bytes remain, so they all fit.
        for &byte in self.rest {
            self.word |= u64::from(byte) << (56 - self.len);
            self.len += 8;
        }
        self.rest = &[];
    }

    fn peek_32(&self) -> u32 {
        (self.word >> 32) as u32
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(in crate::hpack) fn encode(string: &[u8]) -> Vec<u8> {
        pack(string.iter().map(|&symbol| codes::tests::code(symbol)))
    }

    /// Concatenates `(code, length)` pairs and pads the last byte with ones.
    fn pack(codes: impl IntoIterator<Item = (u32, u32)>) -> Vec<u8> {
        let codes = codes.into_iter();
        let mut bits: Vec<u8> = codes
            .flat_map(|(code, len)| (0..len).rev().map(move |shift| (code >> shift & 1) as u8))
            .collect();
        bits.resize(bits.len().next_multiple_of(8), 1);
        let bytes = bits.chunks(8);
        bytes
            .map(|bits| bits.iter().fold(0, |byte, bit| byte << 1 | bit))
            .collect()
    }

    fn decoded(string: &[u8]) -> Result<Vec<u8>, Malformed> {
        let mut out = Vec::new();
        decode(string, &mut out).map(|()| out)
    }

    #[test]
    fn every_byte_round_trips() {
        for symbol in 0..=u8::MAX {
            for string in [&[symbol][..], &[symbol, b'a', symbol], &[symbol; 9]] {
                assert_eq!(decoded(&encode(string)), Ok(string.to_vec()));
            }
        }
        assert_eq!(decoded(&[]), Ok(Vec::new()));
    }

    #[test]
    fn allows_at_most_seven_padding_bits() {
        // `0` has a 5-bit code and needs three padding bits. `&` has an 8-bit code and needs none.
        assert_eq!(decoded(&[0b0000_0111]), Ok(b"0".to_vec()));
        assert_eq!(decoded(&[0b0000_0111, 0xff]), Err(Malformed));
        assert_eq!(decoded(&[0xf8]), Ok(b"&".to_vec()));
        assert_eq!(decoded(&[0xf8, 0xff]), Err(Malformed));
        assert_eq!(decoded(&[0xff]), Err(Malformed));
        // Five 5-bit codes need seven padding bits.
        assert_eq!(decoded(&[0, 0, 0, 0b0111_1111]), Ok(b"00000".to_vec()));
        assert_eq!(decoded(&[0, 0, 0, 0b0111_1111, 0xff]), Err(Malformed));
    }

    #[test]
    fn rejects_padding_with_zero_bits() {
        assert_eq!(decoded(&[0b0000_0111]), Ok(b"0".to_vec()));
        for padding in 0..0b111 {
            assert_eq!(decoded(&[padding]), Err(Malformed), "padding {padding:03b}");
        }
    }

    #[test]
    fn rejects_eos_at_any_position() {
        let eos = (0x3fff_ffff, 30);
        let a = codes::tests::code(b'a');
        let slash = codes::tests::code(b'\\');
        assert_eq!(decoded(&pack([a, slash])), Ok(b"a\\".to_vec()));
        for string in [
            &[eos][..],
            &[a, eos],
            &[eos, a],
            &[a, eos, slash],
            &[eos, eos],
        ] {
            assert_eq!(decoded(&pack(string.iter().copied())), Err(Malformed));
        }
    }

    #[test]
    fn rejects_truncated_code_unless_it_is_valid_padding() {
        let string = b"\\\x01\xc7\x0a";
        let whole = encode(string);
        assert_eq!((whole.len(), decoded(&whole)), (13, Ok(string.to_vec())));
        // The codes end after 19, 42, 67 and 97 bits, and each starts with more than seven ones.
        for (symbols, len) in [(1, 3), (2, 6), (3, 9)] {
            assert_eq!(decoded(&whole[..len]), Ok(string[..symbols].to_vec()));
        }
        for len in [1, 2, 4, 5, 7, 8, 10, 11, 12] {
            assert_eq!(decoded(&whole[..len]), Err(Malformed), "{len} bytes");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_round_trip(string in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert_eq!(decoded(&encode(&string)), Ok(string));
        }

        #[test]
        fn ascii_round_trips(string in "[ -~]{0,200}") {
            prop_assert_eq!(decoded(&encode(string.as_bytes())), Ok(string.into_bytes()));
        }

        /// Each string has exactly one encoding, so any accepted input must re-encode to itself.
        /// The output must also fit the reserved capacity.
        #[test]
        fn accepted_input_is_canonical(
            bytes in prop::collection::vec(prop_oneof![any::<u8>(), Just(0xff)], 0..40)
        ) {
            if let Ok(string) = decoded(&bytes) {
                prop_assert!(string.len() <= bytes.len() * 8 / 5);
                prop_assert_eq!(encode(&string), bytes);
            }
        }
    }
}
