//! Splits a file of OpenPGP keys and computes their fingerprints, because small hosts have no gpg. Verifies no signature:
//! the package tool does that. Pure.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mgmt_host::system::hex::hex;
use mgmt_host::system::text;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

const BEGIN: &str = "-----BEGIN PGP PUBLIC KEY BLOCK-----";
const END: &str = "-----END PGP PUBLIC KEY BLOCK-----";
const NO_KEY: &str = "is not a complete OpenPGP public key: give the output of `gpg --export --armor`";
const PRIVATE_KEY: &str = "contains a private key: give only the public one";

/// A primary key with its names, subkeys and signatures.
#[derive(Debug)]
pub(super) struct PublicKey {
    /// In upper case.
    pub(super) fingerprint: String,
    pub(super) packets: Vec<u8>,
}

/// The keys in a binary or armored file; at least one.
pub(super) fn parse_keys(file: &[u8]) -> Result<Vec<PublicKey>, &'static str> {
    let file = &*text::decode(file).map_err(|_| NO_KEY)?;
    let binary =
        if file.first().is_some_and(u8::is_ascii) { dearmor(&String::from_utf8_lossy(file))? } else { file.to_vec() };
    let (mut keys, mut rest) = (Vec::<PublicKey>::new(), &binary[..]);
    while !rest.is_empty() {
        let (tag, header_length, length) = packet_header(rest).ok_or(NO_KEY)?;
        let (packet, after) = rest.split_at_checked(header_length.saturating_add(length)).ok_or(NO_KEY)?;
        match tag {
            5 | 7 => return Err(PRIVATE_KEY),
            6 => keys.push(PublicKey {
                fingerprint: fingerprint(&packet[header_length..]).ok_or(NO_KEY)?,
                packets: packet.to_vec(),
            }),
            // A signature, a name, a subkey, a picture.
            2 | 13 | 14 | 17 => keys.last_mut().ok_or(NO_KEY)?.packets.extend(packet),
            // A marker, a note of a key ring, padding.
            10 | 12 | 21 => {}
            // A compressed packet could hide a further key.
            _ => return Err(NO_KEY),
        }
        rest = after;
    }
    if keys.is_empty() { Err(NO_KEY) } else { Ok(keys) }
}

fn dearmor(text: &str) -> Result<Vec<u8>, &'static str> {
    // A key that was copied from a web page may have no-break spaces.
    let text = text.replace('\u{a0}', " ").replace('\r', "\n");
    if text.contains("PRIVATE KEY BLOCK") {
        return Err(PRIVATE_KEY);
    }
    let mut binary = Vec::new();
    for block in text.split(BEGIN).skip(1) {
        let lines = block.split_once(END).ok_or(NO_KEY)?.0.lines().map(str::trim);
        let is_checksum = |line: &str| line.len() == 5 && line.starts_with('=');
        let encoded: String = lines.filter(|line| !line.contains(':') && !is_checksum(line)).collect();
        binary.extend(STANDARD.decode(encoded).map_err(|_| NO_KEY)?);
    }
    Ok(binary)
}

/// The tag of the first packet, and the lengths of its header and its body. Keys have no packets of open length.
fn packet_header(bytes: &[u8]) -> Option<(u8, usize, usize)> {
    let number =
        |from: usize, to: usize| Some(bytes.get(from..to)?.iter().fold(0, |sum, byte| (sum << 8) | usize::from(*byte)));
    let first = *bytes.first()?;
    match (first >> 6, *bytes.get(1)?) {
        (2, _) if first & 3 != 3 => {
            let header_length = 1 + (1 << (first & 3));
            Some(((first >> 2) & 15, header_length, number(1, header_length)?))
        }
        (3, 0..192) => Some((first & 63, 2, number(1, 2)?)),
        (3, 192..224) => Some((first & 63, 3, number(1, 3)? - (192 << 8) + 192)),
        (3, 255) => Some((first & 63, 6, number(2, 6)?)),
        _ => None,
    }
}

fn fingerprint(body: &[u8]) -> Option<String> {
    let length = u32::from(u16::try_from(body.len()).ok()?).to_be_bytes();
    let (algorithm, mark, length) = match body.first()? {
        4 => (&SHA1_FOR_LEGACY_USE_ONLY, 0x99, &length[2..]),
        5 => (&SHA256, 0x9a, &length[..]),
        6 => (&SHA256, 0x9b, &length[..]),
        _ => return None,
    };
    Some(hex(digest(algorithm, &[&[mark], length, body].concat()).as_ref()).to_ascii_uppercase())
}

impl PublicKey {
    /// The text form, with the CRC-24 that older versions of rpm require.
    pub(super) fn armored(&self) -> String {
        let shift = |crc: u32, _| if crc & 0x80_0000 == 0 { crc << 1 } else { (crc << 1) ^ 0x186_4cfb };
        let crc =
            self.packets.iter().fold(0xb7_04ce, |crc: u32, byte| (0..8).fold(crc ^ (u32::from(*byte) << 16), shift));
        let lines: String = self.packets.chunks(48).map(|chunk| STANDARD.encode(chunk) + "\n").collect();
        format!("{BEGIN}\n\n{lines}={}\n{END}\n", STANDARD.encode(&crc.to_be_bytes()[1..]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KEY: [u8; 5] = [0x98, 3, 4, 0, 0];

    #[test]
    fn only_the_packets_of_public_keys_are_accepted() {
        assert_eq!(parse_keys(&[KEY, KEY].concat()).unwrap().len(), 2);
        let (compressed, open_length, cut, private) = ([0xc8, 1, 0], [0xc2, 224, 0], [0xc2, 2, 0], [0xc7, 1, 4]);
        for (packet, why) in [(compressed, NO_KEY), (open_length, NO_KEY), (cut, NO_KEY), (private, PRIVATE_KEY)] {
            assert_eq!(parse_keys(&[&KEY[..], &packet].concat()).unwrap_err(), why);
        }
    }

    #[test]
    fn other_spaces_and_line_ends_do_not_change_a_key() {
        let text = parse_keys(&KEY).unwrap()[0].armored().replace(' ', "\u{a0}").replace('\n', "\r");
        assert_eq!(parse_keys(text.as_bytes()).unwrap()[0].packets, KEY);
    }

    proptest! {
        #[test]
        fn any_bytes_are_refused_or_survive_the_armor(bytes: Vec<u8>) {
            for key in parse_keys(&[&KEY[..], &bytes].concat()).unwrap_or_default() {
                prop_assert_eq!(&parse_keys(key.armored().as_bytes()).unwrap()[0].packets, &key.packets);
            }
        }
    }
}
