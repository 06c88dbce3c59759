//! `mgmt kind`: writes the beginning of a script kind, and tests one on this host.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;

use mgmt_agent::kinds::KINDS;
use mgmt_base::diagnostic::{Printable, Severity, suggest_word};
use mgmt_base::failure::{Exit, Failure};
use mgmt_engine::dyn_resource::AnyResource;
use mgmt_engine::redaction::blank_secrets;
use mgmt_host::HostServices;
use mgmt_host::Machine;
use mgmt_host::system::watches::FileWatches;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::ParamType;
use mgmt_resources::kinds::script::exercise::{StepResult, TestVariants, exercise};
use mgmt_resources::kinds::script::program::RUN_FILE;
use mgmt_resources::kinds::script::{LIBRARY, LibraryKind};
use mgmt_site::assemble::{self, AssembleOptions, KnownExports, check_kind_name};
use mgmt_site::site_files::{KIND_MANIFEST, KINDS_FOLDER};
use serde_json::{Value, json};

use crate::cli::args::{KindCommand, KindTestArgs};
use crate::cli::operate::dialog::confirm;
use crate::cli::print;

const EXAMPLE: LibraryKind = LibraryKind {
    name: "example",
    manifest: include_str!("kind/kind.yaml"),
    run: include_str!("kind/run"),
    included: &[],
};

/// Runs `mgmt kind`.
///
/// # Errors
/// The arguments do not fit, or the folder cannot be written.
pub fn run(verb: &KindCommand, out: &mut dyn Write) -> Result<Exit, Failure> {
    match verb {
        KindCommand::New { name, from, site } => write_new(name, from.as_deref(), &site.path()?, out),
        KindCommand::Test(args) => test(args, out),
    }
}

fn usage(message: String) -> Failure {
    Failure::new(Exit::Usage, message)
}

fn write_new(name: &str, from: Option<&str>, site: &Path, out: &mut dyn Write) -> Result<Exit, Failure> {
    check_kind_name(name).map_err(|why| usage(format!("invalid kind name '{}': {why}", Printable(name))))?;
    let source = from.map_or(Ok(&EXAMPLE), |from| {
        let hint = suggest_word(from, LIBRARY.iter().map(|kind| kind.name));
        let found = LIBRARY.iter().find(|kind| kind.name == from);
        found.ok_or_else(|| usage(format!("the library has no kind '{}' ({hint})", Printable(from))))
    })?;
    let folder = site.join(KINDS_FOLDER).join(name);
    let manifest = source.manifest.replace(&format!("\n    {}:\n", source.name), &format!("\n    {name}:\n"));
    let write = || {
        // The service refuses what the group may write, whatever the umask allows.
        fs::DirBuilder::new().mode(0o755).recursive(true).create(site.join(KINDS_FOLDER))?;
        fs::DirBuilder::new().mode(0o755).create(&folder)?;
        let included = source.included.iter().map(|&(file, text)| (file, text, 0o644));
        [(RUN_FILE, source.run, 0o755), (KIND_MANIFEST, &manifest, 0o644)].into_iter().chain(included).try_for_each(
            |(file, text, mode)| {
                OpenOptions::new()
                    .write(true)
                    .create_new(true)
                    .mode(mode)
                    .open(folder.join(file))?
                    .write_all(text.as_bytes())
            },
        )
    };
    write().map_err(|error| {
        let why = match error.kind() {
            io::ErrorKind::AlreadyExists => "it already exists, and was not changed".to_owned(),
            _ => error.to_string(),
        };
        Failure::new(Exit::CannotCreate, format!("cannot create {}: {why}", folder.display()))
    })?;
    let parameters = if from.is_some() { "PARAMETER=VALUE…" } else { "path=try.txt" };
    let next =
        format!("Try next, in {}:\n  mgmt explain {name}\n  mgmt kind test {name} {parameters}\n", site.display());
    print::text(&format!("Wrote {KIND_MANIFEST} and {RUN_FILE} into {}.\n\n{next}", folder.display()), out)?;
    Ok(Exit::Done)
}

/// Builds the resource that a graph with these parameters has. Of two values for one parameter, the later one counts.
fn build<'a>(
    info: &KindInfo,
    parameters: impl Iterator<Item = &'a (String, String)>,
    site: &Path,
    host: &Arc<HostServices>,
) -> Result<AnyResource, Failure> {
    let has_name = info.fields.iter().any(|field| field.name == "name");
    let mut item = if has_name { json!({}) } else { json!({"name": "test"}) };
    for (name, text) in parameters {
        item[name] = match info.fields.iter().find(|field| field.name == name).map(|field| field.param_type) {
            Some(ParamType::Count | ParamType::WholeTime(_) | ParamType::Bool) => {
                text.parse::<Value>().unwrap_or_else(|_| json!(text))
            }
            Some(ParamType::Texts) => {
                item[name].as_array().into_iter().flatten().cloned().chain([json!(text)]).collect()
            }
            _ => json!(text),
        };
    }
    // The first format has no expressions, so each value stays as it was typed.
    let graph = json!({"graph": "test", "resources": {info.name: [item]}}).to_string();
    let options =
        AssembleOptions { file: "test".to_owned(), directory: site.to_owned(), strict: true, ..Default::default() };
    let assembled = assemble::parse_and_assemble(graph.as_bytes(), &options, &KnownExports::default(), KINDS, host);
    let resource = assembled.graph.and_then(|graph| Some(Arc::clone(&graph.vertices().first()?.resource)));
    resource.ok_or_else(|| {
        let errors = assembled.problems.iter().filter(|problem| problem.severity == Severity::Error);
        let errors: Vec<_> = errors.map(|problem| &*problem.message).collect();
        usage(format!(
            "{}. Pass parameters as PARAMETER=VALUE; `mgmt explain {}` lists them",
            errors.join("; "),
            info.name
        ))
    })
}

/// The assignments in the argument of `--state`. A word that assigns no parameter belongs to the value before it.
fn assignments(info: &KindInfo, text: &str) -> Result<Vec<(String, String)>, Failure> {
    let mut all: Vec<(String, String)> = Vec::new();
    for word in text.split(' ') {
        let assignment = word.split_once('=').filter(|(name, _)| info.fields.iter().any(|field| field.name == *name));
        match (assignment, all.last_mut()) {
            (Some((name, value)), _) => all.push((name.to_owned(), value.to_owned())),
            (None, Some((_, value))) => value.extend([" ", word]),
            (None, None) => {
                return Err(usage(format!(
                    "--state needs PARAMETER=VALUE; `mgmt explain {}` lists the parameters",
                    info.name
                )));
            }
        }
    }
    Ok(all)
}

fn test(args: &KindTestArgs, out: &mut dyn Write) -> Result<Exit, Failure> {
    let (kinds, site) = (args.site.kinds(Some(&args.name))?, args.site.path()?);
    let Some(info) = kinds.iter().find(|info| info.name == args.name) else {
        let place = format!("{KINDS_FOLDER}/{} in {} or above it", Printable(&args.name), site.display());
        return Err(usage(format!("there is no {place}: specify the site directory with --site")));
    };
    let watches = FileWatches::start().map_err(|error| Failure::new(Exit::Unavailable, error.to_string()))?;
    let host = Arc::new(HostServices::new(Machine::of_process(), watches));
    let resource = build(info, args.parameters.iter(), &site, &host)?;
    let mut spellings = Vec::new();
    for other @ (key, value) in &args.spelling {
        spellings.push((format!("{key}={value}"), build(info, args.parameters.iter().chain([other]), &site, &host)?));
    }
    let mut states = Vec::new();
    for words in &args.state {
        let changed = assignments(info, words)?;
        let kept = args.parameters.iter().filter(|(name, _)| changed.iter().all(|(other, _)| other != name));
        states.push((words.clone(), build(info, kept.chain(&changed), &site, &host)?));
    }
    let variants = TestVariants { spellings, states, may_interrupt: args.interrupt };
    confirm("The test changes this host, and then reverts the change. Continue?", args.yes)?;
    crate::cli::graph::run::prepare_process()?;
    let (mut failures, mut printed) = (0, Ok(()));
    let mut report = |step: &str, result: StepResult| {
        failures += usize::from(matches!(result, StepResult::Failed(_)));
        let line = match result {
            StepResult::Held => format!("ok      {step}\n"),
            StepResult::Failed(fault) => format!("FAILED  {step}: {fault}\n"),
            StepResult::Unverified => format!("skipped {step}\n"),
        };
        // The host is cleaned up also when the output is closed.
        if let Err(failure) = print::text(&blank_secrets(&line), out) {
            printed = Err(failure);
        }
    };
    mgmt_agent::run::runtime()?
        .block_on(async {
            tokio::select! {
                biased;
                Ok(()) = tokio::signal::ctrl_c() => Err("interrupted: changes were not reverted".to_owned()),
                result = Box::pin(exercise(&resource, &variants, &mut report)) => {
                    result.map_err(|fault| format!("nothing was tested: {}", blank_secrets(&fault.to_string())))
                }
            }
        })
        .map_err(|why| Failure::new(Exit::Failed, why))?;
    printed.map(|()| if failures == 0 { Exit::Done } else { Exit::Failed })
}
