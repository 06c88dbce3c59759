//! Decodes a line of `authorized_keys` as `ssh-keygen -l` does, but does not verify the signature of a certificate. Pure.

use ssh_key::public::{EcdsaPublicKey, KeyData};
use ssh_key::{Certificate, Mpint, PublicKey};

/// The limits of OpenSSH.
const RSA_BITS: std::ops::RangeInclusive<usize> = 1024..=16384;
const BLANKS: [char; 2] = [' ', '\t'];

/// Whether a line has a whole key, at its start or after its options.
pub(super) fn is_readable(line: &str) -> bool {
    starts_with_key(line) || after_options(line).is_some_and(starts_with_key)
}

/// Options end at the first blank outside of quotes.
fn after_options(line: &str) -> Option<&str> {
    let (mut is_quoted, mut previous) = (false, ' ');
    let is_end = |character| {
        is_quoted ^= character == '"' && previous != '\\';
        previous = character;
        !is_quoted && BLANKS.contains(&character)
    };
    Some(line.split_once(is_end)?.1)
}

fn starts_with_key(text: &str) -> bool {
    let key = Vec::from_iter(text.split(BLANKS).filter(|word| !word.is_empty()).take(2)).join(" ");
    PublicKey::from_openssh(&key).is_ok_and(|key| is_valid(key.key_data()))
        || Certificate::from_openssh(&key).is_ok_and(|certificate| is_valid(certificate.public_key()))
}

/// What OpenSSH checks beyond the format.
fn is_valid(key: &KeyData) -> bool {
    match key {
        KeyData::Ed25519(_) | KeyData::Dsa(_) => true,
        KeyData::SkEd25519(key) => is_c_string(key.application()),
        KeyData::Rsa(key) => RSA_BITS.contains(&bit_count(key.n())),
        KeyData::Ecdsa(key) => is_on_curve(key),
        KeyData::SkEcdsaSha2NistP256(key) => {
            is_on_curve(&EcdsaPublicKey::NistP256(*key.ec_point())) && is_c_string(key.application())
        }
        _ => false,
    }
}

fn is_c_string(text: &str) -> bool {
    !text.strip_suffix('\0').unwrap_or(text).contains('\0')
}

fn bit_count(number: &Mpint) -> usize {
    let bytes = number.as_bytes();
    bytes.first().map_or(0, |first| 8 * bytes.len() - first.leading_zeros() as usize)
}

/// After a mistyped character, a key is no point of its curve.
fn is_on_curve(key: &EcdsaPublicKey) -> bool {
    // OpenSSH takes only the uncompressed form.
    let point @ [4, ..] = key.as_sec1_bytes() else { return false };
    match key {
        EcdsaPublicKey::NistP256(_) => p256::PublicKey::from_sec1_bytes(point).is_ok(),
        EcdsaPublicKey::NistP384(_) => p384::PublicKey::from_sec1_bytes(point).is_ok(),
        EcdsaPublicKey::NistP521(_) => p521::PublicKey::from_sec1_bytes(point).is_ok(),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Prints keys of all types, and their certificates. Those of security keys are put together from plain ones.
    const KEYS: &str = r#"
        for type in ed25519 'rsa -b 1024' 'ecdsa -b 256' 'ecdsa -b 384' 'ecdsa -b 521'; do
            ssh-keygen -q -N '' -t $type -f "${type##* }"
        done
        ssh-keygen -q -N '' -t dsa -f dsa || : OpenSSH 10 has none
        for file in ed25519 256; do
            read -r type key rest <$file.pub; name=sk-$type@openssh.com
            echo $name $({ printf "\0\0\0\\$(printf %o ${#name})$name"
                echo $key | base64 -d | tail -c +$((${#type} + 5)); printf '\0\0\0\4ssh:'; } | base64 -w0) >sk$file.pub
        done
        ssh-keygen -q -s ed25519 -I id -n anna *.pub; cut -d' ' -f1,2 *.pub"#;

    #[mgmt_testkit::needs("ssh-keygen")]
    #[test]
    fn a_key_is_readable_if_ssh_keygen_reads_it() {
        let directory = tempfile::tempdir().unwrap();
        let shell = |script: &str| {
            let output = Command::new("sh").args(["-ec", script]).current_dir(&directory).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let mut lines = Vec::new();
        for key in shell(KEYS).lines() {
            assert!(is_readable(key), "{key}");
            let options = ["", "no-pty ", r#"from="a",command="b \" c" "#, "no-pty, restrict ", "command=\"a "];
            lines.extend(options.map(|options| format!("{options}{key}")));
            let start = key.find(' ').unwrap();
            lines.extend([format!("{key}AAAA"), format!("{key}="), format!("ssh-rsa{}", &key[start..])]);
            if let Some(head) = key.strip_suffix("NzaDo=") {
                lines.push(format!("{head}MAaDo=")); // a NUL in the application
            }
            for at in start + 1..key.len() {
                let (before, after) = key.split_at(at);
                lines.extend([format!("{before} {after}"), format!("{before}{}", &after[1..])]);
                // ssh-keygen verifies a certificate, and accepts an application (`ssh:`) that is no longer UTF-8.
                let is_judged_alike = !key.contains("-cert-") && !(key.starts_with("sk-") && after.len() <= 8);
                lines.extend(is_judged_alike.then(|| format!("{before}x{}", &after[1..])));
            }
        }
        let numbered: String = lines.iter().zip(0..).map(|(line, number)| format!("{line} <{number}>\n")).collect();
        std::fs::write(directory.path().join("all"), numbered).unwrap();
        let read = shell("ssh-keygen -lf all");
        let read: std::collections::HashSet<_> = read.split(['<', '>']).collect();
        for (number, line) in lines.iter().enumerate() {
            assert_eq!(is_readable(line), read.contains(&*number.to_string()), "{line}");
        }
    }
}
