//! Prepares the exports of this host for publishing: as records that contain their source files.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use mgmt_host::system::paths::resolver;
use mgmt_resources::kind::{ParamValue, Params};
use mgmt_resources::kinds::file;
use mgmt_site::assemble::ExportedResource;
use mgmt_site::export_record;
use mgmt_store::model::limits::VALUE_BYTES_MAX;
use mgmt_store::{HostExports, HostName};

/// The exports of a graph.
#[derive(Debug)]
pub struct EncodedExports {
    /// Their records. That of a failed export is empty, and must not be published.
    pub exports: HostExports,
    pub failures: Vec<ExportFailure>,
}

/// An export that cannot be published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportFailure {
    /// Such as `file[@@key]`.
    pub resource: String,
    pub fault: String,
    /// Its source, if that does not exist.
    pub missing_source: Option<PathBuf>,
}

impl std::fmt::Display for ExportFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.resource, self.fault)
    }
}

pub fn encode_exports(host: &HostName, exported: &[ExportedResource]) -> EncodedExports {
    let mut exports = HostExports::new(host.clone());
    let mut failures = Vec::new();
    for export in exported {
        let mut add = |record: &[u8]| exports.add(export.id.kind.as_str(), &export.id.name, record);
        let result = embed_source(export).and_then(|params| {
            add(&export_record::encode_export(&params, export.sensitive)).map_err(|error| error.to_string())
        });
        if let Err(fault) = result {
            // This keeps its published version. If even that fails, the name is invalid or beyond the limits.
            drop(add(&[]));
            let missing_source = source_file(&export.params).filter(|source| !source.exists()).map(Path::to_owned);
            let resource = format!("{}[@@{}]", export.id.kind.as_str(), export.id.name);
            failures.push(ExportFailure { resource, fault, missing_source });
        }
    }
    EncodedExports { exports, failures }
}

/// The exports that could not be published now. Blocks.
pub fn find_failures(hostname: &str, exported: &[ExportedResource]) -> Vec<ExportFailure> {
    HostName::parse(hostname).map_or_else(|_| Vec::new(), |host| encode_exports(&host, exported).failures)
}

/// The source files of the exports, to be watched for changes.
pub fn export_sources(exported: &[ExportedResource]) -> impl Iterator<Item = PathBuf> {
    exported.iter().filter_map(|export| source_file(&export.params).map(Path::to_owned))
}

/// The source file of an export. For a symbolic link there is none, because `source` is its target.
fn source_file(params: &Params) -> Option<&Path> {
    let value_of = |name: &str| params.iter().find_map(|(field, value)| (field == name).then_some(value));
    match (value_of("source"), value_of("symlink")) {
        (_, Some(ParamValue::Bool(true))) => None,
        (Some(ParamValue::Text(source)), _) if !source.is_empty() => Some(Path::new(source)),
        _ => None,
    }
}

/// Whether the source must not reach other hosts. A public key often lies in a private directory.
fn is_private(export: &ExportedResource, source: &Path) -> bool {
    let is_public_mode = |(field, value): (&str, &ParamValue)| {
        field == "mode" && matches!(value, ParamValue::Text(mode) if file::lets_all_read(mode))
    };
    source.extension().is_none_or(|extension| extension != "pub")
        && !export.params.iter().any(is_public_mode)
        && export.site_access.as_ref().is_some_and(|site| site.is_private(source))
}

/// Replaces `source` by the contents of that file.
fn embed_source(export: &ExportedResource) -> Result<Params, String> {
    let params = &export.params;
    let Some(source) = source_file(params) else { return Ok(params.clone()) };
    if is_private(export, source) {
        return Err(format!(
            "source {} is private, and every host of the mesh could read it. If it is no secret, set `mode: '0644'`",
            source.display()
        ));
    }
    let cannot_read = |error: std::io::Error| format!("cannot read source {}: {error}", source.display());
    let file = resolver::open_file(source).map_err(cannot_read)?;
    if !file.metadata().map_err(cannot_read)?.is_file() {
        return Err(format!("source {} is not a regular file", source.display()));
    }
    let mut bytes = Vec::new();
    file.take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(cannot_read)?;
    if bytes.len() > VALUE_BYTES_MAX {
        let source = source.display();
        return Err(format!("source {source} exceeds the export limit of {VALUE_BYTES_MAX} bytes"));
    }
    let mut embedded = Params::default();
    for (field, value) in params.iter().filter(|(field, _)| *field != "source") {
        embedded.set(field, value.clone());
    }
    let content = String::from_utf8(bytes);
    embedded.set("content", content.map_or_else(|error| ParamValue::Bytes(error.into_bytes()), ParamValue::Text));
    Ok(embedded)
}
