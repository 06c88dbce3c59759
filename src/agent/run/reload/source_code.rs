//! Gives the engine each new catalog of source code. While a compilation fails, the last good one stays in force.

use std::sync::atomic::Ordering;

use mgmt_base::diagnostic::Severity;
use mgmt_site::front_end;

use crate::run::Agent;
use crate::run::site_watch::source_code::{CodeEvent, CodeFollower};
use crate::service::compiler::CompileFailure;

impl Agent {
    pub(in crate::run) fn follow_source_code(&mut self) {
        let Some(start) = self.settings.source_code.take() else { return };
        self.site_watch.compiled_file = Some(start.compiler.file.clone());
        self.running.load.is_compiling.store(self.awaits_first_catalog(), Ordering::Relaxed);
        self.report_compilation(start.failure.clone());
        self.source_code = Some(CodeFollower::start(start, self.settings.watch_file, &self.host));
    }

    /// Whether the graph is source code that has never been compiled.
    pub(in crate::run) fn awaits_first_catalog(&self) -> bool {
        !self.has_graph && self.site_watch.compiled_file.as_ref().is_some_and(|file| !file.exists())
    }

    /// Also true after the compiler has written the first catalog, until the agent has loaded it.
    pub(in crate::run) fn lacks_first_catalog(&self) -> bool {
        self.awaits_first_catalog() || self.running.load.is_compiling.load(Ordering::Relaxed)
    }

    /// Returns whether a new graph runs now.
    pub(in crate::run) async fn handle_code_event(&mut self, event: CodeEvent) -> bool {
        let (Some(follower), known) = (&mut self.source_code, self.exchange.state.status().exports.known) else {
            return false;
        };
        match event {
            CodeEvent::Touched => follower.check_files(&self.host).await,
            CodeEvent::Due => follower.compile(known, &self.host),
            CodeEvent::Compiled(result) => {
                follower.compiled(result.is_ok(), &known, &self.host);
                let failure = result.err().map(|failure| match failure {
                    CompileFailure::NoDocument(why) => why,
                    CompileFailure::Invalid(problems) => {
                        let first = problems.iter().find(|problem| problem.severity == Severity::Error);
                        let first = first.map(|problem| problems.lines(problem).join(",")).unwrap_or_default();
                        format!("the new catalog is not valid: {first}")
                    }
                });
                let has_succeeded = failure.is_none();
                self.report_compilation(failure.clone());
                if let Some(why) = failure.filter(|_| self.awaits_first_catalog()) {
                    self.set_graph_error(Some(why));
                }
                self.running.load.is_compiling.store(false, Ordering::Relaxed);
                return has_succeeded && self.reload();
            }
        }
        false
    }

    fn report_compilation(&self, failure: Option<String>) {
        self.running.set_warning(
            front_end::NAME,
            failure.map(|why| match self.awaits_first_catalog() {
                true => why,
                false => format!("{why}; the last valid catalog stays active"),
            }),
        );
    }
}
