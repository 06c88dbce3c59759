//! Decodes a line of `authorized_keys` as `ssh-keygen -l` does, but does not verify the signature of a certificate. Pure.

mod curve;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The limits of OpenSSH.
const RSA_BITS_MIN: usize = 1024;
const NUMBER_BITS_MAX: usize = 16384;
const BLANKS: [char; 2] = [' ', '\t'];

/// Whether a line has a whole key, at its start or after its options.
pub(super) fn is_readable(line: &str) -> bool {
    read_text(line).or_else(|| read_text(after_options(line)?)).is_some()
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

fn read_text(text: &str) -> Option<()> {
    let mut words = text.split(BLANKS).filter(|word| !word.is_empty());
    let (name, bytes) = (words.next()?, STANDARD.decode(words.next()?).ok()?);
    let mut fields = KeyFields(&bytes);
    fields.exactly(name)?;
    match name.strip_suffix("-cert-v01@openssh.com") {
        Some(algorithm) => fields.certificate(algorithm),
        None if name.starts_with("sk-") => fields.key(name.strip_suffix("@openssh.com")?),
        None => fields.key(name),
    }?;
    fields.0.is_empty().then_some(())
}

/// The unread rest of a key, in the encoding of RFC 4251. Each function gives `None` for a wrong field.
struct KeyFields<'k>(&'k [u8]);

impl<'k> KeyFields<'k> {
    fn bytes(&mut self, count: usize) -> Option<&'k [u8]> {
        let (bytes, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(bytes)
    }

    fn string(&mut self) -> Option<&'k [u8]> {
        let length = u32::from_be_bytes(self.bytes(4)?.try_into().ok()?);
        self.bytes(length.try_into().ok()?)
    }

    fn strings(&mut self, count: usize) -> Option<()> {
        (0..count).try_for_each(|_| self.string().map(drop))
    }

    fn exactly(&mut self, text: &str) -> Option<()> {
        (self.string()? == text.as_bytes()).then_some(())
    }

    /// A number that is not negative.
    fn number(&mut self, bits_min: usize) -> Option<()> {
        let bytes = self.string().filter(|bytes| bytes.first().is_none_or(|first| *first < 0x80))?;
        let first = bytes.iter().position(|byte| *byte != 0);
        let bits = first.map_or(0, |at| 8 * (bytes.len() - at) - bytes[at].leading_zeros() as usize);
        (bits_min..=NUMBER_BITS_MAX).contains(&bits).then_some(())
    }

    fn key(&mut self, algorithm: &str) -> Option<()> {
        match algorithm {
            "ssh-ed25519" => (self.string()?.len() == 32).then_some(()),
            "ssh-rsa" => self.number(0).and_then(|()| self.number(RSA_BITS_MIN)),
            "ssh-dss" => (0..4).try_for_each(|_| self.number(0)),
            "sk-ssh-ed25519" | "sk-ecdsa-sha2-nistp256" => {
                self.key(algorithm.strip_prefix("sk-")?)?;
                let application = self.string()?;
                (!application.iter().rev().skip(1).any(|byte| *byte == 0)).then_some(())
            }
            _ => {
                let curve = algorithm.strip_prefix("ecdsa-sha2-")?;
                self.exactly(curve)?;
                curve::has_point(curve, self.string()?).then_some(())
            }
        }
    }

    fn certificate(&mut self, algorithm: &str) -> Option<()> {
        self.string()?; // nonce
        self.key(algorithm)?;
        self.bytes(12)?; // serial number, type
        self.strings(2)?; // id, principals
        self.bytes(16)?; // validity
        self.strings(5) // options, extensions, reserved, authority, signature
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
            for at in start + 1..key.len() {
                let (before, after) = key.split_at(at);
                lines.extend([format!("{before} {after}"), format!("{before}{}", &after[1..])]);
                lines.extend((!key.contains("-cert-")).then(|| format!("{before}x{}", &after[1..])));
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
