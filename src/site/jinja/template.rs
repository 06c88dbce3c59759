//! Template files. Each is compiled once. A result records what it was made from, and stays valid until that changes.

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use mgmt_base::diagnostic::{SourceLocation, SourceText};
use mgmt_host::system::paths::normalize_path;
use minijinja::machinery::Token;
use minijinja::{Environment, Error, ErrorKind, Value};
use parking_lot::Mutex;

use super::data::{Datum, fingerprint};
use super::environment::new_environment;
use super::errors::{FailedEvaluation, JinjaError, JinjaFailure, is_guarded, prepare};
use super::rewrite::RewrittenSource;
use super::scope::{ValueScope, is_function};
use super::syntax;
use super::trace::{EvaluationTrace, Marks, TemplateInput, add_marks, traced, with_trace};
use crate::site_files::SiteFiles;

/// The templates of a site, by absolute path.
pub(crate) struct TemplateSet {
    environment: OnceLock<Environment<'static>>,
    sources: Arc<TemplateSources>,
}

struct TemplateSources {
    files: Arc<SiteFiles>,
    /// `None` for a missing file.
    known: Mutex<HashMap<String, Option<Arc<TemplateFile>>>>,
}

struct TemplateFile {
    text: Arc<SourceText>,
    fingerprint: u64,
    rewritten: Result<RewrittenSource, JinjaError>,
}

/// The result of a template.
#[derive(Debug)]
pub(crate) struct RenderedTemplate {
    pub(crate) text: Datum,
    pub(crate) warnings: Vec<JinjaError>,
    inputs: Vec<(TemplateInput, Option<u64>)>,
}

/// A template as a result has read it.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct TemplateVersion(pub(crate) Arc<str>, Option<u64>);

impl RenderedTemplate {
    /// The names of the values that it has read.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.inputs.iter().filter_map(|(input, _)| match input {
            TemplateInput::Name(name) => name.as_str(),
            _ => None,
        })
    }

    /// Its own template, and those that this has included or looked for.
    pub(crate) fn templates(&self) -> impl Iterator<Item = TemplateVersion> {
        self.inputs.iter().filter_map(|(input, then)| match input {
            TemplateInput::Template(path) => Some(TemplateVersion(Arc::clone(path), *then)),
            _ => None,
        })
    }
}

impl TemplateSources {
    fn get(&self, path: &str) -> Option<Arc<TemplateFile>> {
        let mut known = self.known.lock();
        if let Some(file) = known.get(path) {
            return file.clone();
        }
        let file = self.files.get(Path::new(path));
        let template = (!file.is_missing).then(|| {
            Arc::new(match file.text() {
                Ok(text) => TemplateFile {
                    fingerprint: fingerprint(text.as_str()),
                    rewritten: prepare_template(text.as_str()).map_err(|error| *error),
                    text,
                },
                Err(problem) => {
                    let error = JinjaError::mistake(
                        0..0,
                        format!("the template {}", problem.message),
                        "a template must be UTF-8 text; use `source` to copy other files",
                    );
                    TemplateFile { text: Arc::default(), fingerprint: 1, rewritten: Err(error) }
                }
            })
        });
        known.insert(path.to_owned(), template.clone());
        template
    }

    /// The path of a template that `parent` includes.
    fn included_path(&self, name: &str, parent: &str) -> String {
        let is_written = |parent: Arc<TemplateFile>| {
            ['"', '\''].iter().any(|quote| parent.text.as_str().contains(&format!("{quote}{name}{quote}")))
        };
        if add_marks(Marks::NONE).has(Marks::FOREIGN) && !self.get(parent).is_some_and(is_written) {
            with_trace(|trace| trace.has_foreign_path = true);
            return String::new();
        }
        // As in a role of Ansible, a name may also start in the directory `templates`, or beside that.
        let templates = Path::new(parent).ancestors().find(|directory| directory.ends_with("templates"));
        let directories =
            [Path::new(parent).parent(), templates, templates.and_then(Path::parent)].into_iter().flatten();
        let mut paths =
            directories.map(|directory| normalize_path(&directory.join(name)).to_string_lossy().into_owned());
        let first = paths.clone().next().unwrap_or_default();
        let exists = |path: &String| {
            with_trace(|trace| trace.add_input(TemplateInput::Template(path.as_str().into())));
            self.get(path).is_some()
        };
        paths.find(exists).unwrap_or(first)
    }
}

/// Checks the syntax of a template.
fn prepare_template(source: &str) -> Result<RewrittenSource, Box<JinjaError>> {
    // The text before a comment is a token of its own, also if the comment never ends.
    for (token, std::ops::Range { end, .. }) in syntax::tokens(source, false) {
        if matches!(token, Token::TemplateData(_)) && source[..end].ends_with('$') && source[end..].starts_with("{#") {
            return Err(JinjaError::mistake(
                end - 1..end + 2,
                "${# would open a comment",
                "put this text between {% raw %} and {% endraw %}",
            )
            .into());
        }
    }
    prepare(source, false)
}

impl TemplateFile {
    /// As in Ansible, a result ends with at least as many newlines as its template, and the template's last newline is
    /// not added to one that the result has already.
    fn with_last_newlines(&self, mut text: String) -> String {
        let newlines = |text: &str| text.len() - text.trim_end_matches('\n').len();
        if text.is_empty() {
            return text;
        }
        if self.rewritten.as_ref().is_ok_and(|rewritten| rewritten.prints_last_newline) {
            text.pop();
        }
        let missing = newlines(self.text.as_str()).saturating_sub(newlines(&text));
        text + &"\n".repeat(missing)
    }
}

impl TemplateSet {
    pub(crate) fn new(files: Arc<SiteFiles>) -> Self {
        Self { environment: OnceLock::new(), sources: Arc::new(TemplateSources { files, known: Mutex::default() }) }
    }

    fn environment(&self) -> &Environment<'static> {
        self.environment.get_or_init(|| {
            let mut environment = new_environment();
            let (for_paths, sources) = (Arc::clone(&self.sources), Arc::clone(&self.sources));
            environment.set_path_join_callback(move |name, parent| for_paths.included_path(name, parent).into());
            environment.set_loader(move |path| {
                let rewritten = |file: Arc<TemplateFile>| match &file.rewritten {
                    Ok(rewritten) => Ok(rewritten.text.clone()),
                    Err(_) => Err(Error::from(ErrorKind::SyntaxError)),
                };
                if path.is_empty() {
                    Err(ErrorKind::InvalidOperation.into())
                } else {
                    sources.get(path).map(rewritten).transpose()
                }
            });
            environment
        })
    }

    /// The text of all templates that a result was made from.
    pub(crate) fn text_of(&self, rendered: &RenderedTemplate) -> String {
        let files = rendered.templates().filter_map(|TemplateVersion(path, _)| self.sources.get(&path));
        files.map(|file| format!("{}\n", file.text.as_str())).collect()
    }

    pub(crate) fn exists(&self, path: &str) -> bool {
        self.sources.get(path).is_some()
    }

    /// Whether rendering the template at `path` in this scope would give this result again.
    pub(crate) fn is_current(&self, rendered: &RenderedTemplate, path: &Arc<str>, scope: &ValueScope) -> bool {
        matches!(rendered.inputs.first(), Some((TemplateInput::Template(first), _)) if first == path)
            && rendered.inputs.iter().all(|(input, then)| then.is_some() && self.fingerprint(input, scope) == *then)
    }

    pub(crate) fn has_version(&self, TemplateVersion(path, then): &TemplateVersion) -> bool {
        Some(self.file_fingerprint(path)) == *then
    }

    fn file_fingerprint(&self, path: &str) -> u64 {
        self.sources.get(path).map_or(0, |file| file.fingerprint)
    }

    /// `None` if the input has to be read again in any case.
    fn fingerprint(&self, input: &TemplateInput, scope: &ValueScope) -> Option<u64> {
        match input {
            TemplateInput::Name(name) => {
                scope.get(name.as_str()?).map_or(Some(0), |binding| binding.ok().map(|datum| datum.fingerprint()))
            }
            TemplateInput::Fact(name) => Some(scope.facts().get(name.as_str()?).map_or(0, Datum::fingerprint)),
            TemplateInput::Template(path) => Some(self.file_fingerprint(path)),
            TemplateInput::HostFile => None,
        }
    }

    pub(crate) fn render(&self, path: &Arc<str>, scope: &Arc<ValueScope>) -> Result<RenderedTemplate, JinjaFailure> {
        let (result, trace) = traced(scope.marks, || {
            with_trace(|trace| trace.add_input(TemplateInput::Template(Arc::clone(path))));
            let text = self.environment().get_template(path)?.render(Value::from_dyn_object(Arc::clone(scope)))?;
            let file = self.sources.get(path).ok_or(ErrorKind::TemplateNotFound)?;
            Datum::from_result(file.with_last_newlines(text).into(), SourceLocation::START)
        });
        match (result, &trace.unavailable) {
            (_, Some(reason)) => Err(JinjaFailure::Unavailable(reason.clone())),
            (Err(error), None) => Err(self.explain(&error, path, &trace, scope).into()),
            (Ok(text), None) => {
                let inputs = trace.inputs.into_iter().map(|input| (input.clone(), self.fingerprint(&input, scope)));
                let warnings =
                    trace.doubtful_conditions.iter().map(|point| JinjaError::doubtful_condition(point, true));
                Ok(RenderedTemplate { text, warnings: warnings.collect(), inputs: inputs.collect() })
            }
        }
    }

    fn explain(&self, mut error: &Error, path: &str, trace: &EvaluationTrace, scope: &ValueScope) -> JinjaError {
        for input in &trace.inputs {
            if let TemplateInput::Template(path) = input
                && let Some(error) = self.syntax_error(path)
            {
                return error;
            }
        }
        while let Some(inner) = std::error::Error::source(error).and_then(|inner| inner.downcast_ref()) {
            error = inner;
        }
        let path = error.name().unwrap_or(path);
        let (file, empty) = (self.sources.get(path), RewrittenSource::default());
        let source = file.as_ref().map_or("", |file| file.text.as_str());
        let rewritten = file.as_ref().and_then(|file| file.rewritten.as_ref().ok()).unwrap_or(&empty);
        JinjaError {
            template: Some(path.to_owned()),
            ..FailedEvaluation { error, source, is_expression: false, rewritten, trace, scope }.explain()
        }
    }

    pub(crate) fn syntax_error(&self, path: &str) -> Option<JinjaError> {
        let error = self.sources.get(path)?.rewritten.as_ref().err()?.clone();
        Some(JinjaError { template: Some(path.to_owned()), ..error })
    }

    /// The templates that one includes or imports by a written name, each with the offset of that name.
    pub(crate) fn includes(&self, path: &str) -> Vec<(usize, String)> {
        let Some(file) = self.sources.get(path) else { return Vec::new() };
        let tokens = syntax::tokens(file.text.as_str(), false);
        let found = tokens.windows(3).filter_map(|tag| match tag {
            [
                (Token::Ident("include" | "import" | "from" | "extends"), _),
                (Token::Str(name), range),
                (Token::BlockEnd | Token::Ident("as" | "import" | "with" | "without"), _),
            ] => Some((range.start, self.sources.included_path(name, path))),
            _ => None,
        });
        found.collect()
    }

    /// The names in a template that nothing defines. Rendering stops at the first problem, so it does not find all.
    pub(crate) fn unknown_names(&self, path: &str, scope: &ValueScope) -> Vec<JinjaError> {
        let (Some(file), Ok(template)) = (self.sources.get(path), self.environment().get_template(path)) else {
            return Vec::new();
        };
        let tokens = syntax::tokens(file.text.as_str(), false);
        let unknown = template
            .undeclared_variables(false)
            .into_iter()
            .filter(|name| name != "facts" && !is_function(name) && scope.get(name).is_none());
        let first_use = |name: String| {
            let is_use = |index: &usize| {
                matches!(tokens[*index].0, Token::Ident(word) if word == name)
                    && !syntax::is_member_name(&tokens, *index)
            };
            let uses: Vec<_> = (0..tokens.len()).filter(is_use).collect();
            let may_be_defined = |index: &usize| {
                is_guarded(&tokens[index + 1..])
                    || matches!(tokens[..*index], [.., (Token::Ident("set" | "macro"), _)])
                    || matches!(tokens.get(index + 1), Some((Token::Assign | Token::ParenOpen, _)))
            };
            let first = uses.first().filter(|_| !uses.iter().any(may_be_defined))?;
            Some(JinjaError {
                template: Some(path.to_owned()),
                ..JinjaError::unknown_name(&name, tokens[*first].1.clone(), scope)
            })
        };
        unknown.take(mgmt_base::diagnostic::PROBLEMS_SHOWN_MAX).filter_map(first_use).collect()
    }
}
