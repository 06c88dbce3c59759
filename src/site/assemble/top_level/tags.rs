//! Reports YAML tags. Other tools replace a tagged value; here it would be used as it is written.

use mgmt_base::diagnostic::{GraphProblem, GraphProblems};

use crate::assemble::model::GraphFormat;
use crate::document::Document;
use crate::document::TEXT_TAG;

/// Parts of the names of tags whose value only stands for the real one, and what to write instead.
const REPLACING_TAGS: [(&[&str], &str); 3] = [
    (&["vault", "secret", "crypt", "sops", "gpg"], "keep it in a secret file: see `mgmt explain secrets`"),
    (&["include", "import", "file", "binary", "base64"], "refer to a file with `source`, or write its contents here"),
    (&["env", "ref", "sub", "join", "lookup", "template"], "write the value itself"),
];

/// Reports all unknown tags. Unless `strict`, those that may be mere notes are warnings.
pub(super) fn report_tags(document: &Document, format: GraphFormat, strict: bool, problems: &mut GraphProblems) {
    let strict = strict || format == GraphFormat::Second;
    for (location, tag) in
        document.unknown_tags().iter().filter(|(_, tag)| format == GraphFormat::First || tag != TEXT_TAG)
    {
        let name = tag.to_lowercase();
        let is_word = name.trim_start_matches('!').chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
        let known = REPLACING_TAGS.iter().find(|(parts, _)| is_word && parts.iter().any(|part| name.contains(part)));
        // Other tags are not quoted in the message: a locked password hash looks like one.
        let message = "YAML reads a word that begins with ! as a tag, and leaves it out of this value";
        let hint = match tag.as_str() {
            "!unsafe" | "!raw" if format == GraphFormat::Second => "write !text",
            TEXT_TAG => "remove the tag: in a file with `graph:`, braces are plain text",
            _ => "remove the tag, or put the whole string in quotes",
        };
        let (problem, hint) = match known {
            Some((_, remedy)) => {
                (GraphProblem::error(*location, "", format!("the tag {tag} is not supported")), *remedy)
            }
            None if strict => (GraphProblem::error(*location, "", message), hint),
            None => (GraphProblem::warning(*location, "", message), hint),
        };
        problems.push(problem.hint(hint.to_owned()));
    }
}
