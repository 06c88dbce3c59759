//! The topic `exit-codes`, generated from [`Exit`].

use mgmt_base::failure::Exit;
use serde::Serialize;

use crate::cli::print;

/// The column at which the descriptions start.
const COLUMN: usize = 6;

/// The text of the topic.
pub(super) fn text(width: usize) -> String {
    let rows = Exit::ALL.map(|exit| {
        let doc = exit.doc();
        print::row(&(exit as u8).to_string(), COLUMN, &format!("{}. {}", doc.meaning, doc.remedy), width)
    });
    let exceptions = "Two commands differ: `mgmt status --check` exits as a monitoring plugin does, with 0 to 3, and \
        `mgmt lock` passes on the exit code of its command.";
    format!(
        "exit-codes: what each exit code means.\n\n{}\n{}",
        rows.concat(),
        super::topics::paragraph(exceptions, width)
    )
}

#[derive(Serialize)]
struct ExitCodesRecord {
    exit_codes: Vec<ExitCodeRecord>,
}

#[derive(Serialize)]
struct ExitCodeRecord {
    code: u8,
    meaning: &'static str,
    remedy: &'static str,
}

/// The JSON output of the topic.
pub(super) fn record() -> impl Serialize {
    let record =
        |exit: Exit| ExitCodeRecord { code: exit as u8, meaning: exit.doc().meaning, remedy: exit.doc().remedy };
    print::versioned(ExitCodesRecord { exit_codes: Exit::ALL.map(record).into() })
}
