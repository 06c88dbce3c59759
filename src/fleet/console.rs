//! What a command needs of the operator who waits for it. The command line decides where and how it is shown.

use mgmt_base::failure::Failure;
use serde_json::Value;

/// Texts may come from other hosts, so an implementation escapes their control characters.
pub trait Console: Sync {
    /// A line of the result. It is dropped if the operator wants records.
    fn line(&self, text: &str) -> Result<(), Failure>;

    fn lines(&self, texts: Vec<String>) -> Result<(), Failure> {
        texts.iter().try_for_each(|text| self.line(text))
    }

    /// The first row has the headings.
    fn table(&self, rows: &[Vec<String>]) -> Result<(), Failure>;

    fn diff(&self, diff: &str) -> Result<(), Failure>;

    /// A line beside the result, also beside records.
    fn note(&self, text: &str);

    /// Whether the result is for a program, as with `--json`.
    fn wants_records(&self) -> bool;

    /// The whole result. It is dropped if the operator wants lines.
    fn record(&self, record: Value) -> Result<(), Failure>;

    /// The same with one record for each host.
    fn host_records(&self, records: Vec<Value>) -> Result<(), Failure>;

    /// Whether a person is there to answer.
    fn can_ask(&self) -> bool;

    /// Fails if that person declines. Without one, or with `yes`, it does not ask.
    fn confirm(&self, question: &str, yes: bool) -> Result<(), Failure>;
}
