//! The parameter `check`: a command that must succeed before a file is replaced or a service is started.

use std::path::Path;

use mgmt_engine::redaction::blank_secrets;
use mgmt_engine::resource::{Fault, StopSignal};
use mgmt_host::system::blocking::run_blocking;
use mgmt_host::system::files::{is_world_readable, read_regular};
use mgmt_host::system::lines::comments::is_comment;
use mgmt_host::system::tools::{Tool, format_status};

use crate::kind::{ParamInfo, ParamProblem, ParamType, Params, field};

/// The parameter for `file` and `line`.
pub(crate) const FILE_CHECK: ParamInfo = field(
    "check",
    ParamType::Text,
    "",
    "A command that validates the new file before it is installed, such as `visudo -cf %`. `%` is a hidden temporary \
     file in the same directory; `%%` is a percent sign. Runs without a shell, for at most a minute.",
);
/// The parameter for `svc`.
pub(crate) const SERVICE_CHECK: ParamInfo = field(
    "check",
    ParamType::Text,
    "",
    "A validation command to run before each start, reload or restart, such as `nginx -t`. If it fails, the unit is \
     not touched. Runs without a shell, for at most a minute.",
);

/// Characters of the command's output that a failure shows.
const SHOWN_CHARS_MAX: usize = 1000;
/// Hiding shorter words would garble line numbers and ordinary prose.
const HIDDEN_WORD_BYTES_MIN: usize = 4;
/// No part is managed in a larger file.
const PRIVATE_FILE_BYTES_MAX: u64 = 64 << 20;

/// A program with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckCommand {
    words: Box<[String]>,
    /// Whether the resource manages a part of its file. A failure then quotes nothing from a private file.
    is_for_part: bool,
}

impl CheckCommand {
    /// Takes the parameter.
    pub(crate) fn parse(params: &mut Params, is_for_file: bool) -> Result<Option<Self>, Vec<ParamProblem>> {
        let Some(text) = params.non_empty_text("check") else { return Ok(None) };
        let is_shell_word = |word: &String| {
            ["|", "||", "&&"].contains(&&**word)
                || word.trim_start_matches(['1', '2']).starts_with(['>', '<']) && text.contains(&format!(" {word}"))
        };
        let problem = match shlex::split(&text) {
            None => "has an unclosed quote",
            Some(words) if words.is_empty() => "does not specify a program",
            Some(words) if words.iter().any(is_shell_word) => "runs without a shell: write sh -c '…'",
            Some(_) if is_for_file && !text.replace("%%", "").contains('%') => {
                "has no %, so it would not check the new file: write % for the new file's path, or put `check` on \
                 the svc"
            }
            Some(words) => return Ok(Some(Self { words: words.into(), is_for_part: false })),
        };
        Err(vec![ParamProblem::new("check", problem)])
    }

    pub(crate) fn for_part(self) -> Self {
        Self { is_for_part: true, ..self }
    }

    /// Runs it. For a file, `paths` are those of the new version and of the file itself.
    pub(crate) async fn run(&self, paths: Option<(&Path, &Path)>, stop: &StopSignal) -> Result<(), Fault> {
        let private_file = paths.filter(|(_, own)| self.is_for_part && !is_world_readable(own)).map(|(new, _)| new);
        let paths = paths.map(|(new, own)| (new.to_string_lossy(), own.to_string_lossy()));
        let fill_in = |word: &String| match &paths {
            Some((new, _)) => {
                word.split("%%").map(|part| part.replace("%s", "%").replace('%', new)).collect::<Vec<_>>().join("%")
            }
            None => word.clone(),
        };
        let tool = Tool::new(self.words[0].clone()).args(self.words[1..].iter().map(fill_in)).stopped_by(stop);
        let output =
            tool.run().await.map_err(|fault| fault.clone().with_message(format!("check: {fault}")).untouched())?;
        if output.status.success() {
            return Ok(());
        }
        let lines = output.stderr.lines().chain(output.stdout.lines()).map(str::trim).filter(|line| !line.is_empty());
        let mut words: String = lines.flat_map(|line| ["; ", line]).collect::<String>().replacen(';', ":", 1);
        let mut kept = "the unit was not changed, and may not survive a restart or reboot";
        if let Some((new, own)) = &paths {
            let pieces = words.split(&**new).map(str::to_owned).collect();
            let pieces = match private_file {
                Some(file) => without_words_of(file, pieces).await?,
                None => pieces,
            };
            (words, kept) = (pieces.join(own), "the file was not changed");
        }
        let words: String = blank_secrets(&words).chars().take(SHOWN_CHARS_MAX).collect();
        Err(Fault::new(format!(
            "the check failed, so {kept}: {} ended with {}{words}",
            self.words[0],
            format_status(output.status)
        ))
        .untouched())
    }
}

/// Hides each word of the file's active lines in these texts. Validators often quote the line that they reject.
async fn without_words_of(file: &Path, texts: Vec<String>) -> Result<Vec<String>, Fault> {
    let file = file.to_owned();
    let hide = move || {
        let Ok(Some(contents)) = read_regular(&file, PRIVATE_FILE_BYTES_MAX) else {
            return vec!["; its output is hidden, because the file is private".to_owned()];
        };
        let contents = String::from_utf8_lossy(&contents);
        let lines = contents.lines().filter(|line| !is_comment(line.as_bytes()));
        let words = lines.flat_map(|line| line.split(|sign: char| sign.is_whitespace() || "=:,;'\"()".contains(sign)));
        let mut words = Vec::from_iter(words.filter(|word| word.len() >= HIDDEN_WORD_BYTES_MIN));
        // A word may contain a shorter one.
        words.sort_unstable_by_key(|word| (std::cmp::Reverse(word.len()), *word));
        words.dedup();
        texts.into_iter().map(|text| words.iter().fold(text, |text, word| text.replace(word, "***"))).collect()
    };
    run_blocking(hide).await.map_err(Fault::untouched)
}
