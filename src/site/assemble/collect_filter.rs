//! Decides whether a change of the known exports can change a graph. In a large mesh, most of them concern other hosts.

use std::sync::Arc;

use mgmt_store::Key;

use crate::assemble::collect::CollectItem;
use crate::known_exports::KnownExports;

/// The exports that a graph collects. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct CollectFilter(pub(super) Arc<[CollectItem]>);

impl CollectFilter {
    /// Whether the graph that was assembled with `before` may be another one with `now`.
    #[must_use]
    pub fn notices_change(&self, before: &KnownExports, now: &KnownExports) -> bool {
        let KnownExports { mesh, view, earlier, unconfirmed, may_be_old } = before;
        (mesh, view.kinds(), earlier, unconfirmed) != (&now.mesh, now.view.kinds(), &now.earlier, &now.unconfirmed)
            || *may_be_old != now.may_be_old
            || view.differing_keys(&now.view).any(|key| self.includes(key))
    }

    /// Keys other than exports are in a view only because an expression reads them.
    fn includes(&self, key: &Key) -> bool {
        key.export().zip(key.host()).is_none_or(|((kind, name), host)| {
            self.0.iter().any(|item| item.kind.as_str() == kind && item.matches(name, host))
        })
    }
}

#[cfg(test)]
mod tests {
    use mgmt_resources::KINDS;
    use mgmt_store::{ExportView, Revision, ValueBytes};

    use super::*;
    use crate::assemble::tests::fake::host;
    use crate::assemble::{AssembleOptions, parse_and_assemble};

    fn known(entries: &[(&str, &str)]) -> KnownExports {
        let entries = entries.iter().map(|(key, value)| (Key::parse(key).unwrap(), ValueBytes::from(value.as_bytes())));
        let kinds = ["file", "msg", "m/ports/"].map(str::to_owned).into();
        KnownExports { view: ExportView::from_entries(Revision(1), kinds, entries), ..KnownExports::default() }
    }

    #[test]
    fn only_collected_exports_and_other_keys_are_noticed() {
        let graph = b"collect: [{kind: file, pattern: /srv/, name: 'web-*', hosts: ['a*']}]";
        let others = [("x/a1/file/db-1", "same"), ("x/a1/file/web-0", "same"), ("x/z/file/web-9", "same")];
        let filter =
            parse_and_assemble(graph, &AssembleOptions::default(), &known(&others), KINDS, &host()).collect_filter;
        for (key, is_noticed) in [
            ("x/a1/file/web-1", true),
            ("m/ports/a1", true),
            ("x/a1/file/db-2", false),
            ("x/b1/file/web-1", false),
            ("x/a1/msg/web-1", false),
            ("x/zz/file/last", false),
        ] {
            let with = |value| known(&[&others[..], &[(key, value)]].concat());
            for (before, now) in [(known(&others), with("1")), (with("1"), with("2")), (with("2"), known(&others))] {
                assert_eq!(filter.notices_change(&before, &now), is_noticed, "{key}");
            }
        }
        let unconfirmed = KnownExports { unconfirmed: true, ..known(&others) };
        assert!(filter.notices_change(&unconfirmed, &known(&others)), "a purge may have waited for this");
    }
}
