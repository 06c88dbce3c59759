//! The text editor of the user.

use std::path::Path;
use std::process::Command;

/// The editor as the user has named it, and the command that opens a file in it.
pub(super) fn editor_command(path: &Path) -> (String, Command) {
    let editor = ["VISUAL", "EDITOR"]
        .into_iter()
        .flat_map(std::env::var)
        .find(|editor| !editor.is_empty())
        .unwrap_or_else(|| "vi".to_owned());
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(path);
    (editor, command)
}
