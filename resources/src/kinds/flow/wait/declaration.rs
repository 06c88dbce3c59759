//! The parameters of `wait`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mgmt_host::HostRef;
use mgmt_host::system::paths::normalize_path;

use super::WaitResource;
use super::condition::Condition;
use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, KindInfo, ParamProblem, ParamType, Params, ResourceRelations, field,
};
use crate::kinds::download::probe::HttpProbe;
use crate::traits::{CreatedPaths, Identity, KindTraits, Sharing};
use crate::uncompared::Uncompared;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const DEFAULT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);

/// The kind's table entry.
pub(crate) static INFO: KindInfo = KindInfo {
    name: "wait",
    traits: KindTraits {
        leaves_remnants: false,
        identity: Identity::Label,
        paths: CreatedPaths::Nowhere,
        sharing: Sharing::Never,
        foreign_fields: &["host", "port"],
        private_fields: &["url"],
        ..KindTraits::RESTORED
    },
    summary: "waits until a port, URL, path or command is ready",
    notes: "\
Set one of `port`, `url`, `path` and `command`. Dependent resources run once the condition is met. mgmt tests the
condition at least once a second, and the resource fails if it is still unmet after `timeout`. Waiting never counts as a
change.

`mgmt plan` tests the condition once, so `command` must have no side effects. If the test fails, the plan shows
`unknown` and continues with the dependent resources. A dry run (`--noop`) does not wait for the condition either.

URLs are requested with GET, without a proxy and without following redirects. Messages never show a URL's password or
query string.",
    watches: "\
In a running agent, `wait` is a health check. The test repeats every `interval`, and whenever a direct dependency
changes. If the test fails, `mgmt status` shows the resource as waiting, then as failed after `timeout`. The resource is
OK again as soon as a test passes.

A deploy tests every `wait` at the start and end of its soak (the time a host must stay healthy), and rolls back if any
fails.

A `kv` resource with `while_healthy` can use a `wait` as its health check, by depending on it. When two tests in a
row fail, mgmt removes the value that the `kv` resource published for this host, without waiting for `timeout`.

If another resource notifies a `wait`, mgmt waits for the condition, then notifies the resources in the `wait`'s own
`notify`.",
    undo: "The resource changes nothing, so there is nothing to undo.",
    example: "\
resources:
  svc:
  - name: shop
    state: running
  wait:
  - name: shop
    url: http://localhost:8080/health
    timeout: 120
    after:
    - svc[shop]
",
    task_examples: "",
    fields: &[
        field("port", ParamType::Count, "", "A TCP port that must accept connections."),
        field("host", ParamType::Text, "127.0.0.1 or ::1", "With `port`: the name or address to connect to."),
        field("url", ParamType::Text, "", "An HTTP or HTTPS URL that must respond."),
        field("status", ParamType::Texts, "200 to 399", "With `url`: the status codes that count as ready."),
        field("verify", ParamType::Bool, "true", "With `url`: verify the server's certificate, as `download` does."),
        field("path", ParamType::Path, "", "A path that must exist, such as a socket. Symlinks are followed."),
        field("command", ParamType::Text, "", "An `sh` command that must exit with 0, such as `pg_isready`."),
        field("user", ParamType::Text, "the agent's user", "With `command`: the user to run as."),
        field("timeout", ParamType::Seconds, "60", "How long to keep trying. With 0, mgmt tests only once."),
        field("attempt_timeout", ParamType::Seconds, "10", "The time limit for one test."),
        field("interval", ParamType::Seconds, "10", "The time between health checks. 0 disables them."),
    ],
    rare_fields: &["status", "verify", "attempt_timeout", "interval"],
    build,
};

fn build(params: &mut Params, context: &BuildContext<'_>) -> Result<BuiltResource, Vec<ParamProblem>> {
    let mut problems = Vec::new();
    for (option, owner) in [("host", "port"), ("status", "url"), ("verify", "url"), ("user", "command")] {
        if params.has(option) && !params.has(owner) {
            problems.push(ParamProblem::new(option, format!("has no effect without `{owner}`: remove it")));
        }
    }
    let attempt_timeout = params.duration("attempt_timeout").unwrap_or(DEFAULT_ATTEMPT_TIMEOUT);
    if attempt_timeout.is_zero() {
        problems.push(ParamProblem::new("attempt_timeout", "has to be more than 0"));
    }
    let condition = parse_condition(params).map_err(|problem| problems.push(problem));
    let (Ok(condition), true) = (condition, problems.is_empty()) else { return Err(problems) };
    let wants = match &condition {
        Condition::Path(path) => vec![DependencyKey::Path(path.clone())],
        Condition::Command { user: Some(user), .. } => vec![DependencyKey::User(user.clone())],
        _ => Vec::new(),
    };
    let resource = Arc::new(WaitResource {
        condition,
        timeout: params.duration("timeout").unwrap_or(DEFAULT_TIMEOUT),
        attempt_timeout,
        interval: Some(params.duration("interval").unwrap_or(DEFAULT_INTERVAL)).filter(|time| !time.is_zero()),
        sensitive: context.sensitive,
        host: HostRef(Arc::clone(context.host)),
        readiness: Uncompared::default(),
    });
    let only_polled = resource.interval.is_some() && !matches!(resource.condition, Condition::Path(_));
    let relations = ResourceRelations { wants, only_polled, ..ResourceRelations::default() };
    Ok(BuiltResource { resource, relations, warnings: Vec::new() })
}

fn parse_condition(params: &mut Params) -> Result<Condition, ParamProblem> {
    let [url, path, command] = ["url", "path", "command"].map(|field| params.non_empty_text(field));
    match (params.count("port"), url, path, command) {
        (Some(port), None, None, None) => match (u16::try_from(port), params.text("host")) {
            (_, Some(host)) if !is_host(&host) => {
                Err(ParamProblem::new("host", "has to be a host name or an address, without a port"))
            }
            (Ok(port @ 1..), host) => Ok(Condition::Port { host, port }),
            _ => Err(ParamProblem::new("port", "has to be from 1 to 65535")),
        },
        (None, Some(url), None, None) => {
            let probe = HttpProbe::new(&url, params.bool("verify").unwrap_or(true));
            let parse = |text: &String| text.parse().ok().filter(|code| (100..600).contains(code));
            let statuses: Option<_> = params.texts("status").iter().map(parse).collect();
            Ok(Condition::Url {
                probe: probe.map_err(|why| ParamProblem::new("url", why))?,
                statuses: statuses.ok_or_else(|| ParamProblem::new("status", "has to list codes from 100 to 599"))?,
            })
        }
        (None, None, Some(path), None) => Ok(Condition::Path(normalize_path(Path::new(&path)))),
        (None, None, None, Some(line)) => Ok(Condition::Command { line, user: params.non_empty_text("user") }),
        _ => Err(ParamProblem::new("", "needs exactly one of `port`, `url`, `path` and `command`")),
    }
}

fn is_host(text: &str) -> bool {
    let is_name =
        text.starts_with(char::is_alphanumeric) && text.chars().all(|c| c.is_alphanumeric() || "._-".contains(c));
    is_name || text.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok()
}
