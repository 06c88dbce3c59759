//! The items of `collect` that make values: what other hosts announce, the hosts themselves, and keys of the mesh.

use std::sync::Arc;

use mgmt_base::diagnostic::{GraphProblem, Printable, SourceLocation};
use mgmt_engine::reason::{Deferral, Reason};
use mgmt_host::system::paths::glob;
use mgmt_store::{Key, Space};

use super::expander::Expander;
use super::rounds::is_value_name;
use super::shapes;
use crate::document::{NESTING_MAX, YamlNode};
use crate::host_choice::HostLabels;
use crate::jinja::{Binding, DataEntry, DataType, Datum, Marks, Unavailable, ValueScope};

/// The keys of such an item.
pub const MESH_ITEM_KEYS: [&str; 6] = ["map", "hosts", "min", "key", "default", "as"];

/// Most bytes that one host adds to one list. Without it, a host could push the graph of another past its limits.
const HOST_BYTES_MAX: usize = 256 << 10;
/// What each part of a value counts against that.
const NODE_BYTES: usize = 16;

impl Expander<'_> {
    /// Checks the form of an item, and returns the name of its value.
    pub(super) fn collected_name<'d>(&mut self, item: YamlNode<'d>) -> Option<&'d str> {
        let others: &[&str] = if item.get("key").is_some() { &["map", "hosts", "min"] } else { &["default"] };
        let known = &Vec::from_iter(MESH_ITEM_KEYS.into_iter().filter(|key| !others.contains(key)));
        // The name is declared even so, which avoids further errors.
        drop(self.check_keys(item, known));
        let text = |key| item.get(key).and_then(YamlNode::as_text);
        let name = text("as").or(text("map").or(text("key")).filter(|name| is_value_name(name)));
        if name.is_none() {
            self.mistake(
                item.place(),
                "this item needs a name for its value",
                "add `as: NAME`; for exported resources, add `kind`",
            );
        }
        name
    }

    pub(super) fn collect_value(
        &mut self,
        item: YamlNode<'_>,
        name: &str,
        shape: Option<&Datum>,
        scope: &Arc<ValueScope>,
    ) -> Binding {
        self.subject = ("collect", None);
        self.pass.needs_dry_run = true;
        let datum = match self.text_setting(item, "key", scope)? {
            Some((key, _)) => self.collect_key(item, &key, shape, scope),
            None => self.collect_list(item, name, shape, scope),
        };
        Ok(datum?.marked(Marks::OUTSIDE))
    }

    /// Asks the agent to follow the keys with this prefix. Returns whether all of them are known.
    fn follow(&mut self, prefix: String) -> bool {
        let is_known = self.mesh().covers(&prefix);
        self.walk.note(&prefix);
        self.walk.step.reads_mesh = true;
        self.pass.result.key_prefixes.insert(prefix);
        is_known
    }

    fn collect_key(
        &mut self,
        item: YamlNode<'_>,
        key: &str,
        shape: Option<&Datum>,
        scope: &Arc<ValueScope>,
    ) -> Binding {
        let default = item.get("default").map(|node| self.evaluate(node, scope)).transpose()?;
        // A default demands its type, but not its keys.
        let of_default = default.as_ref().map(|default| {
            if default.entries().is_some() { Datum::map(Vec::new(), item.place()) } else { default.clone() }
        });
        let shape = shape.or(of_default.as_ref());
        if self.pass.is_dry_run {
            return Ok(sample(shape, item.place()));
        }
        let waits = |why: &str| {
            Unavailable::Waiting(Deferral::new(Reason::Value, format!("the mesh key {}: {why}", Printable(key))))
        };
        let has_no_mesh = !self.input.options.site.follows_mesh && self.input.known_exports.mesh.is_none();
        if !self.follow(format!("{}{key}", Space::Keys.prefix())) && !has_no_mesh {
            return Err(waits("this host has no data from the mesh yet"));
        }
        match self.mesh().keys.get(key) {
            Some(bytes) => announced(bytes, shape, key, item.place()).map_err(|why| waits(&why)),
            None => default.ok_or_else(|| waits("it is not set")),
        }
    }

    fn minimum(&mut self, item: YamlNode<'_>, scope: &Arc<ValueScope>) -> Result<usize, Unavailable> {
        let Some((text, datum)) = self.text_setting(item, "min", scope)? else { return Ok(0) };
        text.parse().map_err(|_| self.refuse(&datum, "'min' needs a whole number", "such as `min: 1`"))
    }

    fn collect_list(
        &mut self,
        item: YamlNode<'_>,
        name: &str,
        shape: Option<&Datum>,
        scope: &Arc<ValueScope>,
    ) -> Binding {
        let (place, hosts, map) =
            (item.place(), self.host_names(item, scope)?, self.text_setting(item, "map", scope)?.map(|(map, _)| map));
        let minimum = self.minimum(item, scope)?;
        let fixed_part = map.as_deref().and_then(|map| map.split(['*', '?']).next());
        // With a pattern, the other host chooses the name of the map.
        let name_marks = if fixed_part == map.as_deref() { Marks::NONE } else { Marks::FOREIGN };
        let entry = |host: &str, address: &str, announced: Option<(&str, Datum)>| {
            let text = |key, text: &str| DataEntry::new(key, Datum::new(text, place));
            let more = announced.map(|(map, value)| {
                [DataEntry::new("map", Datum::new(map, place).marked(name_marks)), DataEntry::new("value", value)]
            });
            Datum::map(
                [text("host", host), text("address", address)].into_iter().chain(more.into_iter().flatten()).collect(),
                place,
            )
        };
        if self.pass.is_dry_run {
            return Ok(Datum::list(
                vec![entry("HOST", "192.0.2.1", map.as_deref().map(|map| (map, sample(shape, place))))],
                place,
            ));
        }
        let are_maps_known = fixed_part.is_none_or(|start| self.follow(format!("{}{start}", Space::Maps.prefix())));
        if !(self.follow(Key::PEERS.to_owned()) && are_maps_known) {
            return Err(Unavailable::Waiting(Deferral::new(
                Reason::Value,
                format!("'{name}': this host has no data from the mesh yet"),
            )));
        }
        let mut entries = Vec::new();
        for (host, member) in &self.mesh().hosts {
            if hosts.as_ref().is_some_and(|choice| !choice.matches(host, &HostLabels::new())) {
                continue;
            }
            let (Some(pattern), Some(start)) = (&map, fixed_part) else {
                entries.push(entry(host, &member.address, None));
                continue;
            };
            let mut bytes_left = HOST_BYTES_MAX;
            for (map, bytes) in
                member.maps.iter().filter(|(map, _)| map.starts_with(start) && glob::matches(pattern, map))
            {
                let made =
                    announced(bytes, shape, name, place).map(|value| entry(host, &member.address, Some((map, value))));
                match made.and_then(|made| within_share(made, &mut bytes_left)) {
                    Ok(made) => entries.push(made),
                    Err(why) => self.report(GraphProblem::warning(
                        place,
                        "collect",
                        format!("skipping '{}' of {host}: {why}", Printable(map)),
                    )),
                }
            }
        }
        if entries.len() < minimum {
            return Err(Unavailable::Waiting(Deferral::new(
                Reason::Value,
                format!("'{name}': found {} of at least {minimum} entries", entries.len()),
            )));
        }
        Ok(Datum::list(entries, place))
    }
}

fn within_share(entry: Datum, bytes_left: &mut usize) -> Result<Datum, String> {
    let size = entry.totals().bytes + entry.totals().nodes * NODE_BYTES;
    *bytes_left = bytes_left
        .checked_sub(size)
        .ok_or_else(|| format!("one host can add at most {} KiB to a list", HOST_BYTES_MAX >> 10))?;
    Ok(entry)
}

/// Reads a value of another host. Lists and maps are JSON.
fn announced(bytes: &[u8], shape: Option<&Datum>, name: &str, place: SourceLocation) -> Result<Datum, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8 text")?;
    let datum =
        match Some(text).filter(|text| text.starts_with(['[', '{'])).and_then(|text| serde_json::from_str(text).ok()) {
            Some(json) => Datum::from_json(&json, Marks::FOREIGN, place),
            None if shape.is_some_and(|shape| shape.data_type() == DataType::Text) => {
                let is_word = shape.is_some_and(|shape| shape.is_numeric() || shape.as_bool().is_some());
                let datum = Datum::new(text, place).marked(Marks::FOREIGN);
                if is_word { datum.as_word() } else { datum }
            }
            None => Datum::typed(text, place).marked(Marks::FOREIGN),
        };
    check_lines(&datum, NESTING_MAX / 2)?;
    let Some(shape) = shape else { return Ok(datum) };
    shapes::fit_entry(&datum, shape, name).map_err(|mut errors| errors.swap_remove(0).message)
}

/// Checks that no text or key can become a second line.
fn check_lines(datum: &Datum, depth_left: usize) -> Result<(), &'static str> {
    let breaks_line = |c: char| (c.is_control() && c != '\t') || matches!(c, '\u{2028}' | '\u{2029}');
    if datum.text().is_some_and(|text| text.contains(breaks_line)) {
        return Err("it has a line break or another control character");
    }
    let in_map = datum.entries().unwrap_or_default().iter().flat_map(|entry| [&entry.key, &entry.datum]);
    in_map
        .chain(datum.items().unwrap_or_default())
        .try_for_each(|member| check_lines(member, depth_left.checked_sub(1).ok_or("it is nested too deeply")?))
}

/// A value of this shape, as another host could announce it.
fn sample(shape: Option<&Datum>, place: SourceLocation) -> Datum {
    let scalar = |shape: Option<&Datum>| match shape.map(Datum::data_type) {
        Some(DataType::Number) => Datum::new(1, place).marked(Marks::FOREIGN),
        Some(DataType::Boolean) => Datum::new(true, place).marked(Marks::FOREIGN),
        Some(DataType::List) => Datum::list(vec![sample(None, place)], place),
        Some(DataType::Map) => {
            Datum::map(vec![DataEntry { key: sample(None, place), datum: sample(None, place) }], place)
        }
        _ => Datum::new("1", place).marked(Marks::FOREIGN),
    };
    match shape.and_then(Datum::entries).filter(|fields| !fields.is_empty()) {
        Some(fields) => Datum::map(
            fields.iter().map(|field| DataEntry::new(field.name(), scalar(Some(&field.datum)))).collect(),
            place,
        ),
        None => scalar(shape),
    }
}
