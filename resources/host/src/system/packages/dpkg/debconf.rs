//! Answers to the questions that Debian's packages ask. They reach debconf on standard input, and no message.

use std::fmt;

use mgmt_engine::redaction::add_secret;
use mgmt_engine::resource::Fault;

use crate::system::packages::command::{run_to_end, when_unlocked};
use crate::system::packages::dpkg::{ENVIRONMENT, split_architecture};
use crate::system::tools::Tool;

/// The file in which debconf keeps all answers other than passwords.
pub const DATABASE: &str = "/var/cache/debconf/config.dat";
const TYPES: [&str; 6] = ["string", "boolean", "select", "multiselect", "note", PASSWORD];
const PASSWORD: &str = "password";
const OUTPUT_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DebconfAnswer {
    question: String,
    answer_type: &'static str,
    value: String,
}

impl fmt::Debug for DebconfAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.question)
    }
}

impl DebconfAnswer {
    /// Parses `TYPE VALUE`.
    pub fn parse(question: &str, text: &str) -> Result<Self, String> {
        if !question.contains('/') || !question.chars().all(|c| c.is_ascii_alphanumeric() || "/+-._".contains(c)) {
            return Err(format!("{question:?} is not the name of a question: `debconf-show PACKAGE` lists them"));
        }
        let (word, value) = text.split_once(' ').unwrap_or((text, ""));
        let Some(answer_type) = TYPES.into_iter().find(|known| *known == word) else {
            return Err(format!("the answer to {question} has to start with its type: {}", TYPES.join(", ")));
        };
        if value.contains(char::is_control) || value.ends_with('\\') || value.trim() != value {
            return Err(format!(
                "the answer to {question} has to be one line, without blanks around it or a backslash at its end"
            ));
        }
        if answer_type == "boolean" && !matches!(value, "true" | "false") {
            return Err(format!("the answer to {question} has to be `boolean true` or `boolean false`"));
        }
        if answer_type == PASSWORD {
            add_secret(value);
        }
        Ok(Self { question: question.to_owned(), answer_type, value: value.to_owned() })
    }

    fn matches(&self, stored: &str) -> bool {
        let members = |list: &str| {
            list.split(',').map(|member| member.trim().to_owned()).collect::<std::collections::BTreeSet<_>>()
        };
        stored == self.value || (self.answer_type == "multiselect" && members(stored) == members(&self.value))
    }
}

/// Stores the answers for a package.
pub(in crate::system::packages) async fn store(package: &str, answers: &[DebconfAnswer]) -> Result<(), Fault> {
    let owner = split_architecture(package).0;
    let mut input = String::new();
    for DebconfAnswer { question, answer_type, value } in answers {
        input += &format!("{owner} {question} {answer_type} {value}\n");
    }
    let name = "debconf-set-selections";
    when_unlocked(name, || Tool::new(name).input(input.clone()).run()).await
}

/// The questions that have another answer. Passwords are left out, because packages erase them after use.
pub async fn differing(package: &str, answers: &[DebconfAnswer]) -> Result<Vec<String>, Fault> {
    let tool = Tool::new("debconf-show").arg(split_architecture(package).0).whole_output();
    let text = tool.run_successfully().await?.stdout;
    let differs = |answer: &&DebconfAnswer| {
        let mut stored = text.lines().filter_map(|line| line.get(2..)?.split_once(':'));
        answer.answer_type != PASSWORD
            && !stored.any(|(question, value)| question == answer.question && answer.matches(value.trim()))
    };
    Ok(answers.iter().filter(differs).map(|answer| answer.question.clone()).collect())
}

/// Lets an installed package act on the stored answers.
pub(in crate::system::packages) async fn reconfigure(package: &str) -> Result<(), Fault> {
    let name = "dpkg-reconfigure";
    let command =
        Tool::new(name).output_bytes_max(OUTPUT_BYTES_MAX).args(["-f", "noninteractive", package]).envs(&ENVIRONMENT);
    when_unlocked(name, || run_to_end(command.clone())).await
}
