//! Gives the engine each new catalog of Puppet code. While a compilation fails, the last good one stays in force.

use mgmt_base::diagnostic::Severity;

use crate::run::Agent;
use crate::run::site_watch::puppet_code::{PuppetEvent, PuppetFollower};
use crate::service::catalog_compiler::CompileFailure;

impl Agent {
    pub(in crate::run) fn follow_puppet_code(&mut self) {
        let Some(start) = self.settings.puppet.take() else { return };
        self.site_watch.catalog_file = Some(start.compiler.file.clone());
        self.report_compilation(start.failure.clone());
        self.puppet = Some(PuppetFollower::start(start, self.settings.watch_file, &self.host));
    }

    /// Returns whether a new graph runs now.
    pub(in crate::run) async fn handle_puppet(&mut self, event: PuppetEvent) -> bool {
        let (Some(follower), known) = (&mut self.puppet, self.exchange.state.status().exports.known) else {
            return false;
        };
        match event {
            PuppetEvent::Touched => follower.check_files(&self.host).await,
            PuppetEvent::Due => follower.compile(known, &self.host),
            PuppetEvent::Compiled(result) => {
                follower.compiled(result.is_ok(), &known, &self.host);
                let failure = result.err().map(|failure| match failure {
                    CompileFailure::NoCatalog(why) => why,
                    CompileFailure::Invalid(problems) => {
                        let first = problems.iter().find(|problem| problem.severity == Severity::Error);
                        let first = first.map(|problem| problems.lines(problem).join(",")).unwrap_or_default();
                        format!("the new catalog is not valid: {first}")
                    }
                });
                let has_succeeded = failure.is_none();
                self.report_compilation(failure);
                return has_succeeded && self.reload();
            }
        }
        false
    }

    fn report_compilation(&self, failure: Option<String>) {
        self.control.set_warning("puppet", failure.map(|why| format!("{why}; the last good catalog stays in force")));
    }
}
