//! The public keys of the people who can open the secrets of a site.

use std::path::Path;

use mgmt_base::failure::{Exit, Failure};
use mgmt_site::document;
use mgmt_site::secrets::SecretRecipient;

/// The file with the keys, beside the graph file.
pub const OPERATORS_FILE: &str = "operators.pub";

/// The keys in the directory of a site; `None` if it has no such file.
///
/// # Errors
/// The file cannot be read, or has a line that is no key.
pub fn read_operators(directory: &Path) -> Result<Option<Vec<SecretRecipient>>, Failure> {
    let path = directory.join(OPERATORS_FILE);
    if !path.exists() {
        return Ok(None);
    }
    let failure = |place: String, why: &str| Failure::new(Exit::Graph, format!("{}{place}: {why}", path.display()));
    let text = document::read_text(&path).map_err(|problem| failure(String::new(), &problem.message))?;
    let text = text.replace("\r\n", "\n");
    let lines =
        text.split(['\n', '\r']).map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let key = |(line, number): (&str, u32)| {
        let why = "not an ssh-ed25519, ssh-rsa or age public key";
        SecretRecipient::parse(line).ok_or_else(|| failure(format!(":{number}"), why))
    };
    lines.map(key).collect::<Result<_, _>>().map(Some)
}
