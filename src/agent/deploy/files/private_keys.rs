//! Recognises private keys in the files of a site. A template for such a file has no data, and is none.

use std::path::Path;

const PRIVATE_KEY_NAMES: [&str; 6] = ["id_rsa", "id_dsa", "id_ecdsa", "id_ecdsa_sk", "id_ed25519", "id_ed25519_sk"];
/// The ends of the lines that begin a key: of PEM and OpenSSH, of PGP, of ssh.com, and of PuTTY.
const OPENINGS: [&str; 4] = ["PRIVATE KEY-----", "PRIVATE KEY BLOCK-----", "PRIVATE KEY ----", "Private-Lines:"];
/// The first line of PEM in base64, as Kubernetes holds it: for PKCS 8, RSA, EC and OpenSSH.
const ENCODED_OPENINGS: [&str; 4] = [
    "LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0t",
    "LS0tLS1CRUdJTiBSU0EgUFJJVkFURSBLRVkt",
    "LS0tLS1CRUdJTiBFQyBQUklWQVRFIEtFWS0t",
    "LS0tLS1CRUdJTiBPUEVOU1NIIFBSSVZBVEUgS0VZ",
];
/// The data of a key begins within this many bytes, after headers such as `Proc-Type` and `Comment`.
const HEADER_BYTES_MAX: usize = 400;
const DATA_BYTES_MIN: usize = 40;

fn is_base64(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b"+/=-_".contains(byte)
}

/// Whether data follows in this text before the line that ends a key.
fn has_data(rest: &str) -> bool {
    let rest = &rest.as_bytes()[..rest.len().min(HEADER_BYTES_MAX)];
    let body = rest.windows(4).position(|word| word == b"----").map_or(rest, |end| &rest[..end]);
    // A path or a long name is no data: it has no mix of digits and letters of both cases.
    let is_mixed = |word: &[u8]| {
        [u8::is_ascii_digit, u8::is_ascii_uppercase, u8::is_ascii_lowercase].iter().all(|kind| word.iter().any(kind))
    };
    body.split(|byte| !is_base64(byte)).any(|word| word.len() >= DATA_BYTES_MIN && is_mixed(word))
}

/// By its name or its contents: plain, within JSON or YAML, in base64, in UTF-16, or as DER.
pub(super) fn is_private_key(path: &Path, bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes).replace('\0', "").replace("\\/", "/");
    let after =
        |opening: &'static str| text.match_indices(opening).map(move |(start, _)| (start, start + opening.len()));
    let opens = |(start, end): (usize, usize)| {
        let line = &text.as_bytes()[start.saturating_sub(24)..start];
        !line.windows(4).any(|word| word == b"END ") && has_data(&text[end..])
    };
    // A sequence that begins with its version, 0, and continues with an algorithm or a modulus.
    let is_der = matches!(
        bytes,
        [0x30, 0x82, _, _, 2, 1, 0, 0x30 | 2, ..]
            | [0x30, 0x81, _, 2, 1, 0, 0x30, ..]
            | [0x30, 0x2e, 2, 1, 0, 0x30, ..]
    );
    let is_json_web_key =
        text.contains("\"kty\"") && after("\"d\"").any(|(_, end)| text[end..].split('"').nth(1).is_some_and(has_data));
    is_der
        || is_json_web_key
        || path.file_name().is_some_and(|name| PRIVATE_KEY_NAMES.iter().any(|known| name == *known))
        || OPENINGS.into_iter().flat_map(after).any(opens)
        || ENCODED_OPENINGS.into_iter().flat_map(after).any(|(_, end)| has_data(&text[end..]))
        || after("AGE-SECRET-KEY-1").any(|(_, end)| text[end..].bytes().take_while(is_base64).count() > DATA_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_in_their_wrappings_and_templates_pass() {
        let data = "Ab1+".repeat(16);
        let pem = |kind: &str, body: &str| format!("-----BEGIN {kind}-----\n{body}\n-----END {kind}-----\n");
        let key = pem("RSA PRIVATE KEY", &data);
        let is_key = |text: &str| is_private_key(Path::new("file"), text.as_bytes());
        for text in [
            key.clone(),
            format!("{{\"private_key\": {key:?}}}"),
            format!("key: |\n  {}", key.replace('\n', "\r\n  ")),
            key.chars().flat_map(|letter| [letter, '\0']).collect(),
            pem("PGP PRIVATE KEY BLOCK", &format!("Version: 2\n\n{data}")),
            format!("PuTTY-User-Key-File-3: ssh-ed25519\nPrivate-Lines: 1\n{data}\n"),
            format!("client-key-data: {}{data}", ENCODED_OPENINGS[1]),
            format!("{{\"kty\": \"EC\", \"d\": \"{data}\"}}"),
            format!("key: AGE-SECRET-KEY-1{}", "Q".repeat(58)),
        ] {
            assert!(is_key(&text), "{text}");
        }
        let template = pem("PRIVATE KEY", "{{ key }}");
        for text in [pem("CERTIFICATE", &data), template.clone() + &pem("CERTIFICATE", &data), template + &data] {
            assert!(!is_key(&text), "{text}");
        }
    }
}
