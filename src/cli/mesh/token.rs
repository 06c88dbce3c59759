//! `mgmt token`: manages the tokens that let hosts join.

use std::io::Write;

use mgmt_agent::obeyed_site::ObeyedSite;
use mgmt_base::control::ControlRequest;
use mgmt_base::control::admin::{NewToken, TokenList, TokenRevoked};
use mgmt_base::control::mesh::MeshControlRequest;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::json::Verbatim;
use mgmt_consensus::pki::token::JoinToken;
use serde::{Deserialize as _, Serialize};

use crate::cli::args::mesh;
use crate::cli::logging::ColorMode;
use crate::cli::print::{self, ResultStyle};

const LABEL_BYTES_MAX: usize = 2048;

/// What `create --json` prints. The token is first, so that no field of the agent's answer replaces the others.
#[derive(Serialize)]
struct TokenRecord {
    #[serde(flatten)]
    token: Verbatim<NewToken>,
    obey: Option<ObeyedSite>,
    command: String,
}

/// Runs a `mgmt token` command.
///
/// # Errors
/// There is no agent or mesh, the request failed, or output cannot be written.
pub fn run(verb: &mesh::TokenCommand, out: &mut dyn Write) -> Result<Exit, Failure> {
    match verb {
        mesh::TokenCommand::Create(args) => create(args, out),
        mesh::TokenCommand::List(args) => {
            let tokens: Verbatim<TokenList> = args.agent.connect()?.request_mesh(MeshControlRequest::TokenList)?;
            args.output.show(&tokens, &table(&tokens, ResultStyle::for_stdout(ColorMode::Never)), out)
        }
        mesh::TokenCommand::Revoke(args) => {
            args.agent
                .connect()?
                .request_mesh::<TokenRevoked>(MeshControlRequest::TokenRevoke { id: args.id.clone() })?;
            Ok(Exit::Done)
        }
    }
}

/// The name of a role, as it is sent and shown.
pub(super) fn role_name(role: mesh::RoleArg) -> String {
    match role {
        mesh::RoleArg::Agent => "agent",
        mesh::RoleArg::Master => "master",
        mesh::RoleArg::Admin => "admin",
    }
    .to_owned()
}

fn create(args: &mesh::TokenCreateArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let request = MeshControlRequest::TokenCreate {
        role: role_name(args.role),
        ttl_s: args.ttl.as_secs(),
        uses: args.uses,
        host: args.host.clone().or_else(|| args.replace.clone()),
        replace: args.replace.is_some(),
        labels: args.label.iter().cloned().collect(),
    };
    if args.label.iter().map(|(name, value)| name.len() + value.len() + 6).sum::<usize>() > LABEL_BYTES_MAX {
        return Err(Failure::new(Exit::Usage, format!("a token's labels must not exceed {LABEL_BYTES_MAX} bytes")));
    }
    let (link, site) = mgmt_fleet::deploy::link_for_token(&args.via, &args.host_dir)?;
    let answer = link.request(&ControlRequest::Mesh { question: request })?;
    // The line is pasted into a shell of root, and the member that has answered may be in the wrong hands.
    let is_valid = |token: &Verbatim<NewToken>| {
        token.token.parse::<JoinToken>().is_ok()
            && token.seeds.iter().all(|seed| seed.parse::<std::net::SocketAddr>().is_ok())
    };
    let Some(token) = Verbatim::deserialize(answer).ok().filter(is_valid) else {
        return Err(Failure::new(
            Exit::Outdated,
            "the agent did not return a valid token: check that it runs the same mgmt version",
        ));
    };
    if args.output.is_data() {
        let command = join_line(&token.token, &token.seeds, site.as_ref()).trim().to_owned();
        args.output.print(&print::versioned(TokenRecord { token, obey: site, command }), out)?;
    } else {
        print::text(&format!("{}\n", token.token), out)?;
        // Scripts read the token from standard output, and their standard error may be a log.
        let line = join_line(if may_repeat_secret() { &token.token } else { "TOKEN" }, &token.seeds, site.as_ref());
        print::text(&format!("Run on the joining host:\n{line}"), &mut std::io::stderr())?;
        warn_if_only_local(&token.seeds);
    }
    Ok(Exit::Done)
}

/// Whether standard error is a terminal, or goes where standard output goes.
fn may_repeat_secret() -> bool {
    let file = |stat: rustix::fs::Stat| (stat.st_dev, stat.st_ino);
    let (output, errors) = (std::io::stdout(), std::io::stderr());
    std::io::IsTerminal::is_terminal(&errors)
        || rustix::fs::fstat(output).map(file) == rustix::fs::fstat(errors).map(file)
}

/// The command that joins with a new token.
pub(super) fn join_line(token: &str, seeds: &[String], obey: Option<&ObeyedSite>) -> String {
    let seeds = seeds.join(",");
    // A shell would read the brackets of an IPv6 address as a pattern.
    let quote = if seeds.contains('[') { "'" } else { "" };
    let obey = obey.map_or(String::new(), |site| format!(" --obey {site}"));
    format!("  mgmt join --seeds {quote}{seeds}{quote} {token}{obey}\n")
}

/// Warns if no other machine can use the token.
pub(super) fn warn_if_only_local(seeds: &[String]) {
    if seeds.iter().all(|seed| seed.parse().is_ok_and(|seed: std::net::SocketAddr| seed.ip().is_loopback())) {
        tracing::warn!(
            "only this machine can reach the mesh: to let other machines join, start the agent with --listen 0.0.0.0 \
             or --listen ::"
        );
    }
}

fn table(list: &TokenList, style: ResultStyle) -> String {
    let mut rows = vec![["id", "role", "host", "used", "expires", "state"].map(str::to_owned).to_vec()];
    for token in &list.tokens {
        let host =
            format!("{}{}", token.host.as_deref().unwrap_or("any"), if token.replace { " (replaces)" } else { "" });
        let used = format!("{}{}", token.used, token.uses.map_or_else(String::new, |uses| format!(" of {uses}")));
        rows.push(vec![token.id.clone(), token.role.clone(), host, used, token.expires.clone(), token.state.clone()]);
    }
    if rows.len() == 1 {
        return "There are no tokens.\n".to_owned();
    }
    let mut text = style.table(rows, &["used"]);
    if list.tokens.iter().any(|token| token.uses.is_none()) {
        text += "mgmt created the year-long tokens for its own use, one on each admin host.\n\
            They are stored only on those hosts, and need no action from you.\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;

    #[test]
    fn tokens_are_a_table() {
        let tokens = json!({"tokens": [
            {"id": "abc", "role": "agent", "host": null, "replace": false, "uses": 3, "used": 1, "expires": "2026-11-22T22:00:00.000Z", "state": "good"},
            {"id": "xyz", "role": "master", "host": "b", "replace": true, "uses": 1, "used": 1, "expires": "2026-11-22T22:00:00.000Z", "state": "used up"},
        ]});
        expect![[r#"
            ID   ROLE    HOST          USED    EXPIRES                   STATE
            abc  agent   any           1 of 3  2026-11-22T22:00:00.000Z  good
            xyz  master  b (replaces)  1 of 1  2026-11-22T22:00:00.000Z  used up
        "#]]
        .assert_eq(&table(&serde_json::from_value(tokens).unwrap(), ResultStyle::default()));
        assert_eq!(table(&TokenList::default(), ResultStyle::default()), "There are no tokens.\n");
    }
}
