//! `plan --ssh`, `apply --ssh` and `prune --ssh`: turns their arguments into those for the hosts.

pub(super) mod worker;

use mgmt_base::failure::{Exit, Failure};
use mgmt_fleet::plan_text::Extent;
use mgmt_fleet::ssh::run::{self, ApplyChoices, SentSite};
use mgmt_host::system::paths::normalize_path;
use mgmt_site::front_end::SourceCode;

use crate::cli::args::{ApplyArgs, GraphSourceArgs, HostDirArgs, PlanArgs, PruneArgs, SshRunArgs};
use crate::cli::console::StandardStreams;
use crate::cli::graph::source::assemble_options;
use crate::cli::print::ResultStyle;

pub(super) fn plan(args: &PlanArgs, style: ResultStyle) -> Result<Exit, Failure> {
    let site = read_site(&args.source, &args.host_dir, &args.remote)?;
    let mut options = [graph_options(&args.source, args.no_autoedges), part_options(&args.source)?].concat();
    options.extend(args.no_guards.then(|| "--no-guards".to_owned()));
    let console = StandardStreams { output: args.output, style };
    Ok(run::plan(&site, &args.remote.choice, &options, Extent::of(args.full_diff), &console)?
        .exit(args.detailed_exitcode))
}

pub(super) fn apply(args: &ApplyArgs) -> Result<Exit, Failure> {
    let common = &args.common;
    if common.noop || common.tmp_prefix || common.graphviz.is_some() {
        let message =
            "--ssh cannot be used with --noop, --tmp-prefix or --graphviz. For a dry run, use `mgmt plan --ssh`";
        return Err(Failure::new(Exit::Usage, message));
    }
    let site = read_site(&args.source, &args.host_dir, &args.remote)?;
    let options = [graph_options(&args.source, common.no_autoedges), part_options(&args.source)?].concat();
    let mut limits = Vec::from_iter(common.sema.map(|count| format!("--sema={count}")));
    limits.extend(common.max_runtime.map(|time| format!("--max-runtime={}", time.as_secs_f64())));
    let console = StandardStreams::new(args.output);
    let choices = ApplyChoices { limits: &limits, verification: &args.verification, yes: args.yes };
    Ok(run::apply(&site, &args.remote.choice, &options, choices, &console)?.exit(common.detailed_exitcode))
}

pub(super) fn prune(args: &PruneArgs) -> Result<Exit, Failure> {
    refuse_host_dir(&args.host_dir)?;
    mgmt_fleet::ssh::prune::run(&args.remote, &args.choice, &StandardStreams::new(args.output))
}

fn refuse_host_dir(args: &HostDirArgs) -> Result<(), Failure> {
    let message = "--ssh cannot be used with --hostname or --prefix: to set a host's name, list it as NAME=TARGET";
    if args.hostname.is_some() || args.prefix.is_some() { Err(Failure::new(Exit::Usage, message)) } else { Ok(()) }
}

fn read_site(source: &GraphSourceArgs, host_dir: &HostDirArgs, remote: &SshRunArgs) -> Result<SentSite, Failure> {
    let usage = |message: &str| Err(Failure::new(Exit::Usage, message));
    let graph = source.resolve()?;
    let Some(path) = graph.file() else { return usage("--ssh needs a site: specify its directory or graph file") };
    if source.puppet.puppet.is_some() || SourceCode::is_at(path) {
        return usage("--ssh does not support Puppet code: convert it with `mgmt import`, or run it on the host");
    }
    refuse_host_dir(host_dir)?;
    let given = source.file.as_ref().or(source.graph.as_ref()).map_or(path, AsRef::as_ref);
    SentSite::read(given, path, remote.root.as_deref())
}

/// The options that `plan` and `apply` share, for the hosts.
fn graph_options(source: &GraphSourceArgs, no_autoedges: bool) -> Vec<String> {
    let (site, flags) = (&source.site, [(source.strict, "--strict"), (no_autoedges, "--no-autoedges")]);
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned());
    flags
        .chain(site.set.iter().map(|(name, value)| format!("--set={name}={value}")))
        .chain(site.facts.label.iter().map(|(name, value)| format!("--label={name}={value}")))
        .chain(site.facts.host_key.iter().map(|path| format!("--host-key={}", path.display())))
        .collect()
}

/// `--only` and `--except` for the hosts, which know a file of the site only by its path within the site.
fn part_options(source: &GraphSourceArgs) -> Result<Vec<String>, Failure> {
    let site = normalize_path(&assemble_options(&source.resolve()?, "")?.directory);
    let within_site = |word: &str| {
        let path = normalize_path(&std::path::absolute(word).ok()?);
        Some(path.strip_prefix(&site).ok().filter(|_| path.exists())?.display().to_string())
    };
    let (words, mut options) = (&source.puppet.catalog, Vec::new());
    for (option, words) in [("--only", &words.only), ("--except", &words.except)] {
        for word in words {
            let file = within_site(word).filter(|_| word.contains('/'));
            options.push(format!("{option}={}", file.as_ref().unwrap_or(word)));
        }
    }
    Ok(options)
}
