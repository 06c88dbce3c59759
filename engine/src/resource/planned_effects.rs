//! What the resources that run earlier would do to the file system, for the checks of a plan.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What a planned repair does to a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlannedEffect {
    /// Creates a directory where there is none now. It will be empty.
    Directory,
    /// Creates a file or symbolic link, or changes its contents or attributes.
    File,
    /// Removes whatever is there.
    Absent,
    /// May change this path and everything below it in any way. A resource that depends on it cannot be planned.
    Anything,
}

/// What earlier repairs of the same plan do to paths. Empty outside of plans.
#[derive(Debug, Clone, Default)]
pub struct PlannedEffects {
    ordered: EffectMap,
    /// The effects of resources that may run before or after this one. Each counts as [`PlannedEffect::Anything`].
    unordered: EffectMap,
    /// The package that may provide what the resource lacks.
    package: Option<Arc<PlannedPackage>>,
}

/// A package that a plan would install, and that may provide a file, unit or account that a resource lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedPackage {
    /// The package's resource, such as `pkg[nginx]`.
    pub resource: String,
    /// Whether a path of edges leads from the package to the resource. If not, this is just the graph's first package.
    pub is_predecessor: bool,
    /// Whether a single edge does. Only then is this package likely to be the provider.
    pub is_direct_predecessor: bool,
}

impl Display for PlannedPackage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_direct_predecessor { &self.resource } else { "a package" })
    }
}

type EffectMap = Option<Arc<BTreeMap<PathBuf, (PlannedEffect, String)>>>;

impl PlannedEffects {
    /// No effects.
    pub const fn none() -> Self {
        Self { ordered: None, unordered: None, package: None }
    }

    /// Creates the set from the effect on each path and the resource that causes it.
    pub fn new(effects: BTreeMap<PathBuf, (PlannedEffect, String)>) -> Self {
        Self { ordered: (!effects.is_empty()).then(|| Arc::new(effects)), ..Self::none() }
    }

    /// Adds the effects of resources that may run before or after this one. Their paths count as
    /// [`PlannedEffect::Anything`], unless an earlier resource has an effect there.
    #[must_use]
    pub fn with_unordered(self, effects: Arc<BTreeMap<PathBuf, (PlannedEffect, String)>>) -> Self {
        Self { unordered: Some(effects), ..self }
    }

    /// Sets the package that may provide what the resource lacks.
    #[must_use]
    pub fn with_package(self, package: Option<PlannedPackage>) -> Self {
        Self { package: package.map(Arc::new), ..self }
    }

    /// The package that may bring what the resource lacks.
    pub fn package(&self) -> Option<&PlannedPackage> {
        self.package.as_deref()
    }

    /// Adds a directory that this resource creates.
    #[must_use]
    pub fn with_directory(self, path: &Path, resource: &str) -> Self {
        let mut ordered = self.ordered.as_deref().cloned().unwrap_or_default();
        ordered.insert(path.to_path_buf(), (PlannedEffect::Directory, resource.to_owned()));
        Self { ordered: Some(Arc::new(ordered)), ..self }
    }

    /// The effect that determines what is at `path`, with its path and the resource that causes it. That is the effect
    /// on the path itself, or else on its nearest ancestor with an effect other than a changed file.
    pub fn effect_on(&self, path: &Path) -> Option<(&Path, PlannedEffect, &str)> {
        let unordered = || {
            governing_effect(&self.unordered, path)
                .map(|(effect_path, _, resource)| (effect_path, PlannedEffect::Anything, resource))
        };
        governing_effect(&self.ordered, path).or_else(unordered)
    }

    /// The first effect on anything below `path`.
    pub fn effect_below(&self, path: &Path) -> Option<(&Path, PlannedEffect, &str)> {
        let unordered = || {
            first_effect_below(&self.unordered, path)
                .map(|(effect_path, _, resource)| (effect_path, PlannedEffect::Anything, resource))
        };
        first_effect_below(&self.ordered, path).or_else(unordered)
    }
}

fn governing_effect<'m>(effects: &'m EffectMap, path: &Path) -> Option<(&'m Path, PlannedEffect, &'m str)> {
    let effects = effects.as_ref()?;
    path.ancestors().enumerate().find_map(|(depth, ancestor)| {
        let (effect_path, (effect, resource)) = effects.get_key_value(ancestor)?;
        (depth == 0 || *effect != PlannedEffect::File).then_some((effect_path.as_path(), *effect, resource.as_str()))
    })
}

fn first_effect_below<'m>(effects: &'m EffectMap, path: &Path) -> Option<(&'m Path, PlannedEffect, &'m str)> {
    effects
        .as_ref()?
        .range(path.to_path_buf()..)
        .take_while(|(effect_path, _)| effect_path.starts_with(path))
        .find(|(effect_path, _)| effect_path.as_path() != path)
        .map(|(effect_path, (effect, resource))| (effect_path.as_path(), *effect, resource.as_str()))
}
