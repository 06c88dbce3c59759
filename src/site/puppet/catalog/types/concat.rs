//! `Concat_file` with its fragments, as one file.

use std::collections::HashMap;

use mgmt_host::system::checksum::short_digest;

use super::file;
use crate::document::{self, GRAPH_FILE_BYTES_MAX};
use crate::puppet::catalog::format::CatalogResource;
use crate::puppet::catalog::index::CatalogIndex;
use crate::puppet::catalog::item::CatalogItem;
use crate::puppet::catalog::parameters::{ParameterReader, Unsupported, has_secret};
use crate::puppet::catalog::sources::ModuleFiles;
use crate::puppet::equivalence::{Equivalence, demand};

/// The fragments of a catalog, by their `target` and by their `tag`.
pub(in crate::puppet::catalog) struct FragmentTable<'c>(HashMap<(&'static str, &'c str), Vec<&'c CatalogResource>>);

impl<'c> FragmentTable<'c> {
    pub(in crate::puppet::catalog) fn new(index: &CatalogIndex<'c>) -> Self {
        let mut table: HashMap<_, Vec<_>> = HashMap::new();
        for fragment in index.resources.iter().filter(|resource| resource.type_name == "Concat_fragment") {
            for (name, value) in ["target", "tag"].into_iter().filter_map(|name| Some((name, fragment.text(name)?))) {
                table.entry((name, value)).or_default().push(fragment);
            }
        }
        Self(table)
    }

    /// The fragments of a file, by title.
    pub(in crate::puppet::catalog) fn of<'a>(&'a self, file: &'a CatalogResource) -> Vec<&'a CatalogResource> {
        let keys = [("target", Some(&*file.title)), ("target", file.text("path")), ("tag", file.text("tag"))];
        let found = keys.into_iter().filter_map(|(name, value)| self.0.get(&(name, value?)));
        let mut found: Vec<_> = found.flatten().copied().collect();
        found.sort_by_key(|fragment| &fragment.title);
        found.dedup_by_key(|fragment| &fragment.title);
        found
    }
}

pub(super) fn translate(
    reader: &mut ParameterReader<'_>,
    modules: &ModuleFiles,
    table: &FragmentTable<'_>,
) -> Result<CatalogItem, Unsupported> {
    let path = file::absolute_path(reader)?;
    file::skip_bucket(reader)?;
    if reader.is_absent()? {
        reader.skip_all();
        return Ok(file::absent(&path, false));
    }
    reader.only("format", &["plain"])?;
    reader.skip(&["selinux_ignore_defaults"]);
    let is_numeric = reader.choice("order", &[("numeric", true), ("alpha", false)])? != Some(false);
    let ensure_newline = reader.is_set("ensure_newline")?;
    let fragments = table.of(reader.resource);
    if reader.boolean("create_empty_file")? == Some(false) && fragments.is_empty() {
        return Ok(CatalogItem::new("noop", &path));
    }
    let mut parts = Vec::new();
    let (mut length, mut equivalence) = (0, Equivalence::default());
    for fragment in &fragments {
        let (key, mut bytes) = read_fragment(fragment, modules, is_numeric, &mut equivalence)
            .map_err(|reason| format!("in {}, {reason}", fragment.reference()))?;
        if ensure_newline && !bytes.ends_with(b"\n") {
            bytes.push(b'\n');
        }
        length += bytes.len();
        if length > GRAPH_FILE_BYTES_MAX {
            return Err(format!("its fragments have more than {} MiB", GRAPH_FILE_BYTES_MAX >> 20));
        }
        parts.push((key, bytes));
    }
    parts.sort();
    let content = parts.into_iter().flat_map(|(_, bytes)| bytes).collect();
    let mut item = file::regular(reader, &path, Some("file"), Some(content), None)?;
    // Here `force` is about merging structured data.
    item.fields.retain(|(name, _)| *name != "force");
    item.equivalence = equivalence;
    file::set_common(reader, &mut item)?;
    item.is_sensitive |= fragments.into_iter().any(has_secret);
    Ok(item)
}

/// The order and then the name. Numbers come before words.
type FragmentKey = [Result<u128, String>; 2];

fn read_fragment(
    fragment: &CatalogResource,
    modules: &ModuleFiles,
    is_numeric: bool,
    equivalence: &mut Equivalence,
) -> Result<(FragmentKey, Vec<u8>), Unsupported> {
    let mut reader = ParameterReader::new(fragment);
    let key = [reader.text("order")?.unwrap_or_else(|| "10".to_owned()), reader.name("name")?];
    let key = key.map(|text| text.parse().ok().filter(|_| is_numeric && !text.starts_with('+')).ok_or(text));
    let bytes = match (reader.bytes("content")?, modules.resolve(&reader.texts("source")?, equivalence)?) {
        (Some(content), _) => content,
        (None, Some(path)) => {
            let bytes = document::read(&path).map_err(|problem| format!("{}: {}", path.display(), problem.message))?;
            let digest = short_digest(&bytes);
            equivalence.sources.push(path.clone());
            equivalence.always(move |_| {
                let is_same = document::read(&path).is_ok_and(|bytes| short_digest(bytes) == digest);
                demand(is_same, "the source of a fragment has changed since the catalog was read")
            });
            bytes
        }
        (None, None) => return Err("there is neither `content` nor `source`".to_owned()),
    };
    Ok((key, bytes))
}
