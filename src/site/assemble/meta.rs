//! Reads the key `meta` of a resource.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::time::Duration;

use mgmt_base::diagnostic::{GraphProblem, GraphProblems, Printable, SourceLocation};
use mgmt_base::time_window::TimeWindow;
use mgmt_engine::graph::meta::{Limit, Meta, Semaphore};
use mgmt_engine::id::Id;
use mgmt_resources::vocabulary::TimeUnit;
use mgmt_store::Key;
use mgmt_store::model::limits::LOCK_HOLDERS_MAX;

use crate::assemble::convert::{self, ValueError};
use crate::assemble::options::AssembleOptions;
use crate::assemble::unknown_keys::{KeyOwner, META_KEYS_SUPPORTED, META_KEYS_UNSUPPORTED, NOT_APPLIED};
use crate::document::{YamlNode, YamlPair, YamlValue};

/// A `timeout` without a unit that is below one second was probably meant as seconds, as in the parameters of kinds.
const PLAUSIBLE_TIMEOUT_MS_MIN: u64 = 1000;

/// What `meta` says besides the settings of the engine.
#[derive(Default)]
pub(super) struct MetaKeys {
    /// The semaphores, with their positions.
    pub(super) semaphores: Vec<(Semaphore, SourceLocation)>,
    /// Why the resource must not be applied.
    pub(super) rejections: Vec<String>,
    /// The resource is not applied on this host.
    pub(super) hidden: bool,
    pub(super) times: AllowedTimes,
}

/// When a resource may be checked and repaired.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct AllowedTimes {
    /// Empty: at all times of the week.
    pub(super) windows: Vec<TimeWindow>,
    /// The pause after a success.
    pub(super) period: Option<Duration>,
}

/// The counts of the graph's semaphores, and where each was set.
#[derive(Default)]
pub(super) struct SemaphoreCounts(HashMap<String, (NonZeroU32, Option<SourceLocation>)>);

impl SemaphoreCounts {
    pub(super) fn new(options: &AssembleOptions) -> Self {
        Self(options.parallel_max.map(|count| (String::new(), (count, None))).into_iter().collect())
    }

    /// Checks that a semaphore has the same count everywhere.
    pub(super) fn check(
        &mut self,
        semaphore: &Semaphore,
        location: SourceLocation,
        subject: &Id,
        problems: &mut GraphProblems,
    ) {
        let Semaphore { id, count } = semaphore;
        let (first_count, origin) = *self.0.entry(id.clone()).or_insert((*count, Some(location)));
        if first_count != *count {
            let origin = origin.map_or("from --sema".to_owned(), |location| format!("at {location}"));
            let message =
                format!("meta.sema: '{}' has the count {count} here, but {first_count} {origin}", Printable(id));
            problems.push(GraphProblem::error(location, subject.to_string(), message));
        }
    }
}

/// Reads `id` or `id:count`.
fn parse_semaphore(text: &str, location: SourceLocation) -> Result<Semaphore, ValueError> {
    let (id, count) = match text.rsplit_once(':') {
        None => (text, NonZeroU32::MIN),
        Some((id, count)) => match count.parse() {
            Ok(count) => (id, count),
            Err(_) => {
                let message = format!("expected id or id:count, found '{}'", Printable(text));
                return Err(ValueError::new(location, message));
            }
        },
    };
    let semaphore = Semaphore { id: id.to_owned(), count };
    if let Some(lock) = semaphore.cluster_name() {
        if lock.is_empty() {
            return Err(ValueError::new(location, format!("'{}' needs a name after the slash", Printable(id))));
        }
        Key::lock(lock).map_err(|error| ValueError::new(location, format!("'{}': {error}", Printable(id))))?;
        if semaphore.count.get() > LOCK_HOLDERS_MAX {
            let message = format!("'{}': a cluster semaphore has at most {LOCK_HOLDERS_MAX} holders", Printable(id));
            return Err(ValueError::new(location, message));
        }
    }
    Ok(semaphore)
}

/// The meta parameters of a vertex before its `meta` key is read.
pub(super) fn default_meta(options: &AssembleOptions) -> Meta {
    let sema = options.parallel_max.map(|count| Semaphore { id: String::new(), count });
    Meta { noop: options.noop, sema: sema.into_iter().collect(), ..Meta::default() }
}

/// Reads the key into `meta`.
pub(super) fn read_meta(
    node: YamlNode<'_>,
    meta: &mut Meta,
    subject: &str,
    options: &AssembleOptions,
    problems: &mut GraphProblems,
) -> MetaKeys {
    let mut keys = MetaKeys::default();
    if node.is_null() {
        return keys;
    }
    let YamlValue::Map(pairs) = node.value() else {
        problems.push(GraphProblem::error(
            node.place(),
            subject,
            format!("meta: expected a map, found {}", node.type_name()),
        ));
        return keys;
    };
    let mut rate = None;
    let mut burst = None;
    for pair in pairs {
        if META_KEYS_UNSUPPORTED.contains(&pair.key) {
            let message = format!("meta.{} is not supported and has no effect", pair.key);
            problems.push(GraphProblem::warning(pair.location, subject, message));
        } else if !META_KEYS_SUPPORTED.contains(&pair.key) {
            let owner = KeyOwner {
                subject,
                known: &META_KEYS_SUPPORTED,
                notes: &[],
                place: " in meta",
                consequence: NOT_APPLIED,
                strict: options.strict,
            };
            keys.rejections.extend(owner.report(pair.key, pair.location, problems));
        } else if pair.key == "window" {
            match read_windows(pair.value) {
                Ok(windows) => keys.times.windows = windows,
                Err(error) => problems.push(error.into_problem(subject, "meta.window")),
            }
        } else if pair.key == "sema" {
            keys.semaphores = read_semaphores(pair.value, subject, problems);
        } else if let Err(error) = read_meta_key(pair, meta, &mut rate, &mut burst, &mut keys) {
            problems.push(error.into_problem(subject, format_args!("meta.{}", pair.key)));
        } else if pair.key == "timeout"
            && let Some(note) = tiny_timeout_note(pair.value, subject)
            // A loop repeats the same line, and its notes would crowd out warnings.
            && !problems.iter().any(|earlier| earlier.location == note.location)
        {
            problems.push(note);
        }
    }
    meta.noop |= options.noop;
    meta.sema.extend(keys.semaphores.iter().map(|(semaphore, _)| semaphore.clone()));
    meta.sema.sort();
    meta.sema.dedup();
    if let Some((rate, location)) = rate {
        match burst.and_then(NonZeroU32::new) {
            Some(burst) => meta.limit = Some(Limit { rate, burst }),
            None => problems.push(
                GraphProblem::error(location, subject, "meta.limit: with a burst of 0, no event would ever be handled")
                    .hint("set meta.burst to 1 or more".to_owned()),
            ),
        }
    }
    keys
}

fn tiny_timeout_note(node: YamlNode<'_>, subject: &str) -> Option<GraphProblem> {
    let number = convert::count(node).ok().filter(|number| (1..PLAUSIBLE_TIMEOUT_MS_MIN).contains(number))?;
    let message = format!("meta.timeout: {number} without a unit means {number} ms");
    let hint = format!("write {number}s for seconds, or {number}ms if this is intended");
    Some(GraphProblem::note(node.place(), subject, message).hint(hint))
}

fn read_windows(node: YamlNode<'_>) -> Result<Vec<TimeWindow>, ValueError> {
    let read = |(text, location): (&str, _)| {
        let wrong =
            || format!("expected a time such as 02:00-04:00 or Sat,Sun 22:00-02:00, found '{}'", Printable(text));
        TimeWindow::parse(text).ok_or_else(|| ValueError::new(location, wrong()))
    };
    convert::texts(node)?.into_iter().map(read).collect()
}

fn read_semaphores(
    node: YamlNode<'_>,
    subject: &str,
    problems: &mut GraphProblems,
) -> Vec<(Semaphore, SourceLocation)> {
    let mut report = |error: ValueError| problems.push(error.into_problem(subject, "meta.sema"));
    let texts = convert::texts(node).unwrap_or_else(|error| {
        report(error);
        Vec::new()
    });
    let read = |(text, location)| parse_semaphore(text, location).map(|semaphore| (semaphore, location));
    texts.into_iter().filter_map(|text| read(text).map_err(&mut report).ok()).collect()
}

/// Reads one meta parameter.
fn read_meta_key(
    pair: YamlPair<'_>,
    meta: &mut Meta,
    rate: &mut Option<(f64, SourceLocation)>,
    burst: &mut Option<u32>,
    keys: &mut MetaKeys,
) -> Result<(), ValueError> {
    let value = pair.value;
    if value.is_null() {
        return Ok(());
    }
    let seconds = || convert::whole_time(value, TimeUnit::Seconds).map(Duration::from_secs);
    let milliseconds = || convert::whole_time(value, TimeUnit::Milliseconds).map(Duration::from_millis);
    match pair.key {
        "hidden" => keys.hidden = convert::boolean(value)?,
        "period" => keys.times.period = Some(seconds()?).filter(|t| !t.is_zero()),
        "pass_refresh" => meta.pass_refresh = convert::boolean(value)?,
        "noop" => meta.noop = convert::boolean(value)?,
        "removals" => meta.removals = Some(convert::removal_limit(value)?),
        "autoedge" => meta.autoedge = convert::boolean(value)?,
        "autogroup" => meta.autogroup = convert::boolean(value)?,
        "retry" if is_minus_one(value) => meta.retry = None,
        "retry" => {
            meta.retry = Some(read_u32(value).map_err(|error| error.hint("-1 means \"forever\""))?);
        }
        "delay" => meta.delay = milliseconds()?,
        "timeout" => meta.timeout = Some(milliseconds()?).filter(|t| !t.is_zero()),
        "poll" => meta.poll = Some(seconds()?).filter(|t| !t.is_zero()),
        "burst" => *burst = Some(read_u32(value)?),
        "limit" => {
            let wanted = "a number of events per second above 0, or .inf";
            let number = convert::float(value, wanted)?;
            if number <= 0.0 || number.is_nan() {
                return Err(ValueError::new(value.place(), format!("expected {wanted}, found {number}")));
            }
            *rate = number.is_finite().then_some((number, value.place()));
        }
        key => unreachable!("all known keys are handled, but not {key}"),
    }
    Ok(())
}

fn is_minus_one(node: YamlNode<'_>) -> bool {
    matches!(node.value(), YamlValue::Scalar(scalar) if scalar.plain && scalar.text == "-1")
}

fn read_u32(node: YamlNode<'_>) -> Result<u32, ValueError> {
    u32::try_from(convert::count(node)?).map_err(|_| ValueError::new(node.place(), "the number is too large"))
}
