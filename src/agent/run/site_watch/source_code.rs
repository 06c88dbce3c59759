//! Compiles source code again: after an edit, when an export that it collects has changed, and regularly, because facts
//! change too. A compilation takes seconds, so it runs beside the agent, and one at a time.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use mgmt_host::HostServices;
use mgmt_site::assemble::KnownExports;
use mgmt_site::front_end::{CodeFiles, CompileNotes, fingerprint, forget_code};
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep};

use crate::run::file_watches::FileSetWatch;
use crate::service::compiler::{CodeCompiler, CodeStart, CompileFailure};
use crate::service::trust::untrusted_file;

const COMPILE_INTERVAL: Duration = Duration::from_secs(1800);
/// After a failure. Its cause may be outside of the code.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);

pub(in crate::run) enum CodeEvent {
    /// A file may have changed.
    Touched,
    /// It is time to compile.
    Due,
    Compiled(Result<(), CompileFailure>),
}

pub(in crate::run) struct CodeFollower {
    compiler: CodeCompiler,
    /// Of the catalog in force.
    notes: CompileNotes,
    /// The fingerprints of the files and the exports that the last compilation has started with.
    files: u64,
    exports: u64,
    watches_edits: bool,
    watch: FileSetWatch,
    compilation: JoinSet<Result<(), CompileFailure>>,
    is_due_again: bool,
    timer: Pin<Box<Sleep>>,
}

impl CodeFollower {
    pub(in crate::run) fn start(start: CodeStart, watches_edits: bool, host: &HostServices) -> Self {
        let delay = match (&start.compiled_files, &start.failure) {
            (None, _) => Duration::ZERO,
            (Some(_), Some(_)) => RETRY_INTERVAL,
            (Some(_), None) => COMPILE_INTERVAL,
        };
        let notes = start.compiler.last_notes().unwrap_or_default();
        let mut follower = Self {
            files: start.compiled_files.map_or(0, |files| files.fingerprint),
            exports: notes.collected,
            compiler: start.compiler,
            notes,
            watches_edits,
            watch: FileSetWatch::of_paths(host, []),
            compilation: JoinSet::new(),
            is_due_again: false,
            timer: Box::pin(tokio::time::sleep(delay)),
        };
        follower.is_due_again = watches_edits && follower.list_files(host).fingerprint != follower.files;
        follower
    }

    /// Whether the catalog in force may be about to change.
    pub(in crate::run) fn is_busy(&self) -> bool {
        self.is_due_again || !self.compilation.is_empty()
    }

    /// Cancel safe.
    pub(in crate::run) async fn next(&mut self) -> CodeEvent {
        if self.is_due_again && self.compilation.is_empty() {
            return CodeEvent::Due;
        }
        tokio::select! {
            Some(result) = self.compilation.join_next() => {
                CodeEvent::Compiled(result.unwrap_or_else(|error| Err(CompileFailure::NoDocument(error.to_string()))))
            }
            () = self.watch.changed() => CodeEvent::Touched,
            () = &mut self.timer, if self.compilation.is_empty() => CodeEvent::Due,
        }
    }

    pub(in crate::run) const fn ask_for_compilation(&mut self) {
        self.is_due_again = true;
    }

    pub(in crate::run) async fn check_files(&mut self, host: &HostServices) {
        self.watch.changes.settled().await;
        self.is_due_again |= self.list_files(host).fingerprint != self.files;
    }

    pub(in crate::run) fn check_exports(&mut self, known: &KnownExports) {
        let types = &self.notes.collects;
        self.is_due_again |= !types.is_empty() && fingerprint(&self.compiler.collectable(known), types) != self.exports;
    }

    pub(in crate::run) fn compile(&mut self, known: Arc<KnownExports>, host: &Arc<HostServices>) {
        let files = self.list_files(host);
        if std::mem::replace(&mut self.files, files.fingerprint) != files.fingerprint {
            forget_code();
        }
        (self.is_due_again, self.exports) =
            (false, fingerprint(&self.compiler.collectable(&known), &self.notes.collects));
        tracing::info!("compiling {}", self.compiler.options.file);
        match host.is_service.then(|| untrusted_file(files.paths.iter().chain(&files.files))).flatten() {
            Some(why) => self.compilation.spawn(async { Err(CompileFailure::NoDocument(why)) }),
            None => self.compilation.spawn(self.compiler.clone().compile(known, Arc::clone(host))),
        };
    }

    /// Call it after each compilation. The new catalog may have other modules, and collect other types.
    pub(in crate::run) fn compiled(&mut self, has_succeeded: bool, known: &KnownExports, host: &HostServices) {
        self.timer.as_mut().reset(Instant::now() + if has_succeeded { COMPILE_INTERVAL } else { RETRY_INTERVAL });
        if let Some(notes) = self.compiler.last_notes().filter(|_| has_succeeded) {
            (self.exports, self.notes) = (notes.collected, notes);
            self.is_due_again |= self.watches_edits && self.list_files(host).fingerprint != self.files;
        }
        self.check_exports(known);
    }

    /// Also watches them.
    fn list_files(&mut self, host: &HostServices) -> CodeFiles {
        tokio::task::block_in_place(|| {
            let files = CodeFiles::list(&self.compiler.code, &self.notes.module_path);
            if self.watches_edits {
                self.watch.set_paths(host, files.paths.clone());
            }
            files
        })
    }
}

/// Never returns without source code. Cancel safe.
pub(in crate::run) async fn next_code_event(follower: &mut Option<CodeFollower>) -> CodeEvent {
    match follower {
        Some(follower) => follower.next().await,
        None => std::future::pending().await,
    }
}
