//! Lets several resources describe one thing of the host. Each gets the parameters that only the others have. If they
//! are equal then, they become one vertex; if not, they contradict each other, which is reported there.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::output::ExpandedItem;
use crate::jinja::{DataEntry, Datum};
use mgmt_host::system::paths::normalize_path;
use mgmt_resources::traits::{Identity, Subject};

/// Keys that each resource keeps for itself.
const OWN_KEYS: [&str; 7] = ["name", "names", "path", "meta", "after", "order_after", "notify"];
/// Flags that change what the other parameters mean: with `recurse`, a `mode` is for all members. All must agree on them.
const SHARED_FLAGS: [&str; 3] = ["recurse", "symlink", "session"];
/// The lists of a user, each with the flag that decides whether it is complete, and the value that says so.
const USER_LISTS: [(&str, &str, bool); 2] = [("groups", "append", false), ("authorized_keys", "exact_keys", true)];

/// What a resource with this name is about.
pub(super) fn object(item: &ExpandedItem, name: &Datum) -> Option<(&'static str, String)> {
    let (kind, name) = (item.section.name(), name.text()?);
    Some(match item.path().filter(|_| item.section.traits().identity == Identity::Path) {
        Some(path) => (kind, path.to_string_lossy().into_owned()),
        None if item.section.is_about(Subject::Unit) => (kind, name.trim_end_matches(".service").to_owned()),
        None => (kind, name.into_owned()),
    })
}

/// The things that an item is about. A `name` beside `names` only names the group.
pub(super) fn objects(item: &ExpandedItem) -> impl Iterator<Item = (&'static str, String)> {
    item.get("names").or(item.get("name")).map_or(&[][..], Datum::as_list).iter().filter_map(|name| object(item, name))
}

/// The directory whose members an item copies.
fn tree_source(item: &ExpandedItem) -> Option<PathBuf> {
    let is_tree = item.section.is_about(Subject::File) && item.has_flag("recurse") && !item.has_flag("symlink");
    let source = item.get("source")?.text()?;
    is_tree.then(|| normalize_path(&item.module.directory.join(&*source)))
}

/// Several trees may fill one directory, which may also have a resource of its own. A tree that is named after such a
/// path gets its source into its name. The path stays as the name of its group, so edges to the path reach them all.
pub(super) fn name_shared_trees(items: &mut [Arc<ExpandedItem>], site: &Path) {
    let trees = items.iter().filter(|item| item.is_local_resource() && tree_source(item).is_some());
    let mut sources: HashMap<_, HashSet<_>> = trees.filter_map(|item| Some((item.path()?, HashSet::new()))).collect();
    if sources.is_empty() {
        return;
    }
    for item in items.iter().filter(|item| item.is_local_resource() && item.section.is_about(Subject::File)) {
        item.path().and_then(|path| sources.get_mut(&path)).map(|sources| sources.insert(tree_source(item)));
    }
    for item in items.iter_mut().filter(|item| item.is_local_resource() && item.get("names").is_none()) {
        let Some((source, name)) = tree_source(item).zip(item.get("name").cloned()) else { continue };
        let is_shared = item.path().is_some_and(|path| sources[&path].len() > 1);
        if is_shared && item.get("path").is_none_or(|path| path.has_same_text(&name)) {
            let source = source.strip_prefix(site).unwrap_or(&source).display();
            let own_name = name.with_text(&format!("{} from {source}", name.text().unwrap_or_default()));
            let item = Arc::make_mut(item);
            item.set("names", Datum::list(vec![own_name], name.place));
            item.set("path", name);
        }
    }
}

fn is_mergeable(item: &ExpandedItem) -> bool {
    item.section.traits().is_merged && item.is_local_resource() && item.note.waits_for.is_none()
}

pub(super) fn complete_duplicates(items: &mut Vec<Arc<ExpandedItem>>) {
    let mut groups = duplicates(items);
    if groups.iter().flatten().any(|number| items[*number].get("names").is_some()) {
        let shared: HashSet<_> = groups.iter().flatten().copied().collect();
        let parts = |(number, item): (usize, &Arc<ExpandedItem>)| {
            if shared.contains(&number) { one_for_each_name(item) } else { vec![Arc::clone(item)] }
        };
        *items = items.iter().enumerate().flat_map(parts).collect();
        groups = duplicates(items);
    }
    for numbers in groups {
        numbers.iter().for_each(|number| Arc::make_mut(&mut items[*number]).note.has_duplicate = true);
        let group: Vec<&ExpandedItem> = numbers.iter().map(|number| &*items[*number]).collect();
        let Some(fields) = merged_fields(&group) else { continue };
        let is_from_outside = group.iter().any(|item| item.note.is_from_outside);
        let has_only_known_secrets = group.iter().any(|item| item.note.has_only_known_secrets)
            && group.iter().all(|item| item.note.has_only_known_secrets || !item.has_flag("sensitive"));
        let secrets = group.iter().find_map(|item| item.note.secrets.clone());
        for number in numbers {
            let item = Arc::make_mut(&mut items[number]);
            // One that gets nothing from the others stays local, and wins if they contradict it.
            let gains = |field: &DataEntry| item.get(field.name()).is_none_or(|own| !own.has_same_text(&field.datum));
            item.note.is_from_outside |= is_from_outside && fields.iter().any(gains);
            item.note.has_only_known_secrets = has_only_known_secrets;
            item.note.secrets.clone_from(&secrets);
            fields.iter().for_each(|field| item.set(field.name(), field.datum.clone()));
        }
    }
}

/// The numbers of the items for each thing that has several.
fn duplicates(items: &[Arc<ExpandedItem>]) -> Vec<Vec<usize>> {
    let mut numbers = HashMap::<_, Vec<_>>::new();
    for (number, item) in items.iter().enumerate().filter(|(_, item)| is_mergeable(item)) {
        objects(item).for_each(|object| numbers.entry((object, tree_source(item))).or_default().push(number));
    }
    let mut groups: Vec<_> = numbers.into_values().filter(|numbers| numbers.len() > 1).collect();
    groups.sort_unstable();
    groups
}

/// The `name` of the group stays with each part, so edges to it still reach them all.
fn one_for_each_name(item: &Arc<ExpandedItem>) -> Vec<Arc<ExpandedItem>> {
    let Some(names) = item.get("names") else { return vec![Arc::clone(item)] };
    let part = |name: &Datum| {
        let mut part = (**item).clone();
        part.set("names", Datum::list(vec![name.clone()], names.place));
        Arc::new(part)
    };
    names.as_list().iter().map(part).collect()
}

/// The parameters that all of a group get. `None` if even a missing one contradicts another.
fn merged_fields(group: &[&ExpandedItem]) -> Option<Vec<DataEntry>> {
    let all_agree = |test: &dyn Fn(&ExpandedItem) -> bool| group.iter().all(|item| test(item) == test(group[0]));
    let is_gone = |item: &ExpandedItem| {
        item.get("state")
            .and_then(Datum::text)
            .is_some_and(|state| matches!(&*state, "absent" | "uninstalled" | "unmounted"))
    };
    if !all_agree(&is_gone) || !SHARED_FLAGS.iter().all(|flag| all_agree(&|item| item.has_flag(flag))) {
        return None;
    }
    let mut merged = Vec::new();
    if group[0].section.is_about(Subject::Account) {
        // Lists that contradict each other stay different, and are reported as such.
        merged.extend(USER_LISTS.into_iter().filter_map(|list| merged_list(group, list)).flatten());
    }
    let is_list_key = |key: &str| USER_LISTS.iter().any(|(list, flag, _)| key == *list || key == *flag);
    let mut seen = HashSet::new();
    for field in group.iter().flat_map(|item| &item.fields).filter(|field| !field.datum.is_nothing()) {
        let key = field.name();
        if OWN_KEYS.contains(&key) || is_list_key(key) || !seen.insert(key) {
            continue;
        }
        let given = || group.iter().filter_map(|item| item.get(key));
        // `0644` and `644` may be one mode: the kind decides.
        if given().all(|other| other.has_same_text(&field.datum)) {
            let marks = given().fold(field.datum.marks, |marks, other| marks | other.marks);
            merged.push(DataEntry { key: field.key.clone(), datum: field.datum.clone().marked(marks) });
        }
    }
    Some(merged)
}

/// Lists that only add are joined. One that is complete must have all their items.
fn merged_list(group: &[&ExpandedItem], (list, flag, means_complete): (&str, &str, bool)) -> Option<Vec<DataEntry>> {
    let is_complete = |item: &ExpandedItem| item.has_flag(flag) == means_complete;
    let with_list = || group.iter().filter(|item| item.get(list).is_some() || (means_complete && is_complete(item)));
    let members = |item: &'_ ExpandedItem| item.get(list).map_or(&[][..], Datum::as_list).to_vec();
    let mut all = indexmap::IndexMap::new();
    all.extend(
        with_list().flat_map(|item| members(item)).map(|member| (member.text().map(|text| text.into_owned()), member)),
    );
    let lacks_some = |item: &&ExpandedItem| {
        let own = members(item);
        own.iter().map(Datum::text).collect::<HashSet<_>>().len() < all.len()
    };
    if with_list().any(|item| is_complete(item) && lacks_some(item)) {
        return None;
    }
    let Some(first) = with_list().next() else { return Some(Vec::new()) };
    let flag_value = with_list().any(|item| is_complete(item)) == means_complete;
    Some(vec![
        DataEntry::new(list, Datum::list(all.into_values().collect(), first.place)),
        DataEntry::new(flag, Datum::new(flag_value, first.place)),
    ])
}
