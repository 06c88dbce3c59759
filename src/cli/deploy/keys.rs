//! `mgmt deploy keys`: shows the keys of a site, or has them changed.

use mgmt_agent::deploy::signed::keys::{KeyList, ListedKey};
use mgmt_agent::deploy::signed::text::Signed;
use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use mgmt_base::time::rfc3339_of_ms;
use mgmt_fleet::deploy::keys;
use mgmt_fleet::deploy::session::SiteSession;
use serde::Serialize;

use crate::cli::args::{DeployKeysCommand, SiteQueryArgs};
use crate::cli::console::StandardStreams;
use crate::cli::operate::dialog::print_line;
use crate::cli::print::{self, ResultStyle};

pub(super) fn run(
    verb: Option<&DeployKeysCommand>,
    query: &SiteQueryArgs,
    style: ResultStyle,
) -> Result<Exit, Failure> {
    let console = &StandardStreams::default();
    match verb {
        None => show(query, style),
        Some(DeployKeysCommand::Init { name, key, need, operator }) => keys::init(name, key, *need, operator, console),
        Some(DeployKeysCommand::Add { key, may, change }) => keys::add(key, may, change, console),
        Some(DeployKeysCommand::Remove { name, stolen, yes, change }) => {
            keys::remove(name, *stolen, change, *yes, console)
        }
        Some(DeployKeysCommand::Renew(change)) => keys::renew(change, console),
    }
    .map(|()| Exit::Done)
}

/// What `--json` prints.
#[derive(Serialize)]
struct KeysRecord<'a> {
    site: ObeyedSite,
    list: &'a KeyList,
    signed: &'a Signed<KeyList>,
}

fn show(query: &SiteQueryArgs, style: ResultStyle) -> Result<(), Failure> {
    let session = SiteSession::open(&query.operator, None)?;
    let (list, out) = (session.trust.list(), &mut std::io::stdout());
    if query.output.is_data() {
        return query.output.print(&print::versioned(KeysRecord { site: session.obeyed(), list, signed: list }), out);
    }
    print_line(session.obeyed().to_string())?;
    print_line(format!(
        "key list {}, expires {:.10}; {} must sign",
        list.version,
        rfc3339_of_ms(list.ends * 1000),
        counted(list.need as u64, "key")
    ))?;
    let row = |key: &ListedKey| {
        vec![
            key.name.clone(),
            key.may.iter().map(|right| right.word()).collect::<Vec<_>>().join(","),
            key.key.fingerprint(),
        ]
    };
    let rows: Vec<_> = [["name", "permissions", "key"].map(str::to_owned).to_vec()]
        .into_iter()
        .chain(list.keys.iter().map(row))
        .collect();
    print::table(&rows).lines().try_for_each(|line| print::text(&style.fold(line), out))
}
