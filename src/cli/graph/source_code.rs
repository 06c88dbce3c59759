//! Source code of a front end as the graph of a command: its first compilation, and the file of its catalog.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_agent::kinds::KINDS;
use mgmt_agent::service::compiler::{CodeCompiler, CodeStart, CompileFailure};
use mgmt_agent::settings::GraphSource;
use mgmt_base::diagnostic::Escaped;
use mgmt_base::failure::{Exit, Failure};
use mgmt_base::plural::counted;
use mgmt_host::HostServices;
use mgmt_site::assemble::{AssembleOptions, KnownExports};
use mgmt_site::front_end::{CodeFiles, SourceCode, private_directory};
use tempfile::TempDir;

use crate::cli::graph::problems::print_problems;

/// The compiler of this source if it is source code. Source and options then name the catalog in `directory`.
///
/// # Errors
/// There is no current directory.
pub fn prepare(
    source: &mut GraphSource,
    options: &mut AssembleOptions,
    is_asked_for: bool,
    (directory, node): (&Path, Option<&str>),
) -> Result<Option<CodeCompiler>, Failure> {
    let Some(path) = source.file().filter(|path| is_asked_for || SourceCode::is_at(path)) else { return Ok(None) };
    let absolute = std::path::absolute(path).map_err(|error| Failure::new(Exit::Usage, error))?;
    let absolute: PathBuf = absolute.components().collect();
    options.file = path.display().to_string();
    let code = SourceCode::new(absolute, &options.site.front_end, node);
    code.root().clone_into(&mut options.directory);
    let file = CodeCompiler::file_in(directory);
    *source = GraphSource::File(file.clone());
    Ok(Some(CodeCompiler { code, file, options: options.clone(), kinds: KINDS }))
}

/// Compiles the code now. With `may_use_last`, the last good catalog serves if that fails.
///
/// # Errors
/// There is no catalog to use.
pub fn compile(
    compiler: CodeCompiler,
    known: &KnownExports,
    host: &Arc<HostServices>,
    may_use_last: bool,
) -> Result<CodeStart, Failure> {
    let last = compiler.last_notes();
    let files = CodeFiles::list(&compiler.code, last.as_ref().map_or(&[], |notes| &notes.module_path));
    tracing::info!("compiling {}", Escaped(&compiler.options.file));
    let compilation = compiler.clone().compile(Arc::new(known.clone()), Arc::clone(host));
    let failure = match mgmt_agent::run::runtime()?.block_on(compilation) {
        Ok(()) => None,
        Err(CompileFailure::NoDocument(why)) => Some(Escaped(&why).to_string()),
        Err(CompileFailure::Invalid(problems)) => {
            print_problems(&problems);
            Some(format!("the catalog of {} has {}", compiler.options.file, counted(problems.errors() as u64, "error")))
        }
    };
    match failure {
        Some(why) if !may_use_last || last.is_none() => Err(Failure::new(Exit::Graph, why)),
        failure => Ok(CodeStart { compiler, compiled_files: Some(files), failure }),
    }
}

/// For a command without state: compiles the source if it is source code. The catalog lasts as long as the result.
///
/// # Errors
/// It cannot be compiled.
pub fn compile_for_now(
    source: &mut GraphSource,
    options: &mut AssembleOptions,
    (is_asked_for, node): (bool, Option<&str>),
    known: &KnownExports,
    host: &Arc<HostServices>,
) -> Result<Option<TempDir>, Failure> {
    if !source.file().is_some_and(|path| is_asked_for || SourceCode::is_at(path)) {
        return Ok(None);
    }
    let directory = private_directory()
        .map_err(|error| Failure::new(Exit::CannotCreate, format!("cannot create a temporary directory: {error}")))?;
    if let Some(compiler) = prepare(source, options, true, (directory.path(), node))? {
        compile(compiler, known, host, false)?;
    }
    Ok(Some(directory))
}
