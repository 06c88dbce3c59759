//! Rules for imports inside a crate. Each function returns a text for each violation.

use std::collections::{BTreeMap, BTreeSet};

use crate::layers::modules::{Crate, Import, part_of};

/// The most imports that a message lists from one module of a circle to another.
const SHOWN_MAX: usize = 8;

/// Stands for the file beside a folder, among the modules in the folder.
const PARENT_FILE: &str = "(parent file)";

/// Which of its siblings a module may import.
pub(crate) enum May {
    ImportOnly(&'static [&'static str]),
    /// All modules of the rows above.
    ImportAbove,
}

/// Modules of one folder, and what each of them may import. Modules of one row must not import each other.
pub(crate) type Row = (&'static [&'static str], May);

type Arrows<'a> = BTreeMap<(&'a str, &'a str), Vec<&'a Import>>;

/// Imports between the parts of `parent` that the table does not allow, and parts that the table does not know.
pub(crate) fn outside_of_table(code: &Crate<'_>, imports: &[Import], parent: &str, table: &[Row]) -> Vec<String> {
    let (mut allowed, mut above) = (BTreeMap::new(), Vec::new());
    for (modules, may) in table {
        let others = match may {
            May::ImportOnly(others) => others.to_vec(),
            May::ImportAbove => above.clone(),
        };
        allowed.extend(modules.iter().map(|module| (*module, others.clone())));
        above.extend_from_slice(modules);
    }
    let known = above.into_iter().collect();
    let parents = code.parents();
    let differences = parents[parent].symmetric_difference(&known).map(|part| {
        format!("{parent}/{part}: add this module to the table of {parent}, or remove it there if it no longer exists")
    });
    let wrong = arrows(imports, parent).into_iter().filter(|((from, to), _)| {
        let others: Option<&Vec<_>> = allowed.get(from);
        others.is_some_and(|others| !others.contains(to))
    });
    let wrong = wrong.flat_map(|((from, to), imports)| {
        imports.into_iter().map(move |import| format!("{}: {from} may not import {to}", describe(code, import)))
    });
    differences.chain(wrong).collect()
}

/// Groups of parts of `parent` that import each other, directly or through others of the group.
pub(crate) fn circles(code: &Crate<'_>, imports: &[Import], parent: &str) -> Vec<String> {
    let arrows = arrows(imports, parent);
    let reached: BTreeMap<_, _> = arrows.keys().map(|(from, _)| (*from, reachable(from, &arrows))).collect();
    let group_of = |module: &str| -> Vec<_> {
        let back = |other: &&str| reached.get(other).is_some_and(|modules| modules.contains(module));
        reached[module].iter().copied().filter(back).collect()
    };
    let groups: BTreeSet<_> = reached.keys().map(|module| group_of(module)).filter(|group| !group.is_empty()).collect();
    groups.iter().map(|group| describe_circle(code, parent, group, &arrows)).collect()
}

/// The imports that lead from one part of `parent` to another. A part stands for all modules below it. The parent file
/// is one of the parts; what it only passes on by `pub use` is not an import.
fn arrows<'a>(imports: &'a [Import], parent: &str) -> Arrows<'a> {
    let part = |module| if module == parent { Some(PARENT_FILE) } else { part_of(parent, module) };
    let mut arrows = Arrows::new();
    for import in imports.iter().filter(|import| !(import.is_passed_on && import.from == parent)) {
        if let (Some(from), Some(to)) = (part(&*import.from), part(&*import.to))
            && from != to
        {
            arrows.entry((from, to)).or_default().push(import);
        }
    }
    arrows
}

fn reachable<'a>(start: &'a str, arrows: &Arrows<'a>) -> BTreeSet<&'a str> {
    let (mut found, mut left) = (BTreeSet::new(), vec![start]);
    while let Some(module) = left.pop() {
        let next = arrows.keys().filter(|(from, _)| *from == module).map(|(_, to)| *to);
        left.extend(next.filter(|to| found.insert(*to)));
    }
    found
}

/// Names the imports inside a circle, with the fewest items from one module to another first: they are the easiest to
/// remove.
fn describe_circle(code: &Crate<'_>, parent: &str, group: &[&str], arrows: &Arrows<'_>) -> String {
    let is_inside = |(from, to): &(&str, &str)| group.contains(from) && group.contains(to);
    let mut inside: Vec<_> = arrows.iter().filter(|(arrow, _)| is_inside(arrow)).collect();
    inside.sort_by_key(|(_, imports)| imports.len());
    let mut text = format!("{parent}: these modules import each other: {}", group.join(", "));
    for ((from, to), imports) in inside {
        text += &format!("\n  {from} → {to}");
        text.extend(imports.iter().take(SHOWN_MAX).map(|import| format!("\n    {}", describe(code, import))));
        if imports.len() > SHOWN_MAX {
            text += &format!("\n    and {} more", imports.len() - SHOWN_MAX);
        }
    }
    text
}

fn describe(code: &Crate<'_>, import: &Import) -> String {
    format!("{}:{}: `{}` of {}", code.file(&import.from), import.line, import.item, code.file(&import.to))
}
