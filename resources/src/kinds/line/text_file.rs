//! A resource that manages a part of a text file: its common parameters, its relations, and the way from the bytes of
//! the file to lines and back. The kinds `line` and `ini` share it. Must not know what the part is.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mgmt_engine::resource::{
    Applied, ApplyContext, BoxedFuture, CheckContext, CheckResult, Fault, Forecast, Resource, ResourceTraits,
    ResourceWatch, Signal,
};
use mgmt_host::system::lines::TextLines;
use mgmt_host::system::paths::normalize_path;
use mgmt_host::system::text::TextEncoding;

use crate::kind::{
    BuildContext, BuiltResource, DependencyKey, ParamInfo, ParamProblem, ParamType, Params, ResourceRelations, field,
};
use crate::kinds::common::check_command::CheckCommand;
use crate::kinds::file::UNSAFE_WRITES;
use crate::kinds::file::edited::sleep::PartScope;
use crate::kinds::file::edited::{EditedVersion, FileEdit, PartDrift, PartlyManagedFile};
use crate::kinds::line::encoding::editable_text;
use crate::objects::{DeclaredObjects, Evidence, ManagedObject, Remedy};

/// The parameter `create`.
pub(crate) const CREATE_FILE: ParamInfo =
    field("create", ParamType::Bool, "false", "Create the file if it is missing.");

/// Packages bring most files with lines to edit. A file of one line in their place could do harm.
pub(super) const MISSING_FILE: &str = "the file does not exist";

/// The difference that an edit has found and the change that it has made, for messages. `None`: the part is right.
pub(crate) type PartChange = Option<(&'static str, &'static str)>;

#[derive(Debug, PartialEq)]
struct TextPartResource<E>(PartlyManagedFile<E>);

impl<E: FileEdit + PartScope> Resource for TextPartResource<E> {
    type Drift = PartDrift;

    fn traits(&self) -> ResourceTraits {
        ResourceTraits {
            uses_shipped_objects: true,
            only_writes_files: true,
            configures_packages: self.0.configures_packages(),
            ..ResourceTraits::PROVABLE
        }
    }

    fn validate_draft(&self, draft: &Path) -> Option<BoxedFuture<Result<(), Fault>>> {
        self.0.validate_draft(draft)
    }

    fn watch(&self, signal: &Signal) -> Result<ResourceWatch, Fault> {
        self.0.watch(signal)
    }

    async fn check(&self, context: &CheckContext) -> Result<CheckResult<PartDrift>, Fault> {
        let result = self.0.check(context).await.and_then(|result| self.0.warn_of_exposure(result, context));
        let Some(package) = context.planned_effects.package() else { return result };
        let words = match &result {
            Err(fault) if fault.is_missing() && fault.directory().is_none() => {
                format!("would be edited if {package} provides the file and it differs")
            }
            Ok(CheckResult::Converged) if package.is_predecessor && !self.0.edited_file().path.exists() => {
                format!("would be removed if {package} provides it")
            }
            _ => return result,
        };
        Err(Fault::with_forecast(Forecast::LikelyChange, words))
    }

    async fn apply(&self, drift: PartDrift, context: &ApplyContext) -> Result<Applied, Fault> {
        self.0.warn_after_repair(self.0.apply(drift, context).await?).await
    }
}

/// Builds the resource for an edit. Takes the parameters `check` and `unsafe_writes`.
pub(crate) fn build_resource(
    path: &Path,
    edit: impl FileEdit + PartScope,
    params: &mut Params,
    context: &BuildContext<'_>,
) -> Result<BuiltResource, Vec<ParamProblem>> {
    let wants = vec![
        DependencyKey::Path(path.to_path_buf()),
        DependencyKey::NearestParent(path.to_path_buf()),
        DependencyKey::PackageOf(path.to_path_buf()),
    ];
    let check = CheckCommand::parse(params, true)?;
    let has_check = check.is_some();
    let writes_in_place = params.bool(UNSAFE_WRITES.name).unwrap_or(false);
    let file = PartlyManagedFile::new(path, edit, context).with_check(check).written_in_place(writes_in_place);
    let edited_file = Some(file.edited_file());
    Ok(BuiltResource {
        resource: Arc::new(TextPartResource(file)),
        relations: ResourceRelations { wants, edited_file, has_check, writes_in_place, ..ResourceRelations::default() },
        warnings: Vec::new(),
    })
}

/// Takes the parameter `path`.
pub(crate) fn parse_path(params: &mut Params, problems: &mut Vec<ParamProblem>) -> Option<PathBuf> {
    let problem = match params.non_empty_text("path") {
        None => "is required: the file to edit".to_owned(),
        Some(path) if !path.starts_with('/') || path.contains('\0') => format!("{path} is not an absolute path"),
        Some(path) if path.ends_with('/') => "ends with a slash, but has to be a file".to_owned(),
        Some(path) => return Some(normalize_path(Path::new(&path))),
    };
    problems.push(ParamProblem::new("path", problem));
    None
}

/// Applies `edit` to the lines of a file, and keeps its encoding. A missing file is right for an `absent` part.
pub(crate) fn edit_text(
    before: Option<&[u8]>,
    absent: bool,
    create: bool,
    edit: impl FnOnce(&mut TextLines<'_>) -> Result<PartChange, Fault>,
) -> Result<Option<EditedVersion>, Fault> {
    if before.is_none() && absent {
        return Ok(None);
    }
    if before.is_none() && !create {
        return Err(Fault::missing(MISSING_FILE));
    }
    let before = before.unwrap_or_default();
    let text = editable_text(before)?;
    let mut lines = TextLines::parse(&text);
    let Some((difference, change)) = edit(&mut lines)? else { return Ok(None) };
    Ok(Some(EditedVersion { after: TextEncoding::of(before).encode(lines.into_bytes()), difference, change }))
}

/// The things of a resource with this part. The ledger gets no text of a sensitive one.
pub(crate) fn part_objects(part: ManagedObject, creates_file: bool, context: &BuildContext<'_>) -> DeclaredObjects {
    let container =
        part.file().filter(|_| creates_file).map(|file| ManagedObject::at(file, Evidence::Container).implied());
    let part = match (part.file(), &part.removal) {
        (Some(file), Some(removal)) if context.sensitive => {
            let name =
                format!("{}{}[{}] in {}", ManagedObject::HIDDEN_PART, removal.kind, context.name, file.display());
            ManagedObject {
                role: part.role,
                ..ManagedObject::reported_only(name, Evidence::CheckOnly, Remedy::declare_absent())
            }
        }
        _ => part,
    };
    [part].into_iter().chain(container).into()
}
