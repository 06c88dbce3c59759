//! Tests of the texts, and of their agreement with the reader of graph files.

use std::collections::BTreeSet;

use expect_test::{Expect, expect};

use mgmt_agent::kinds::KINDS;
use mgmt_resources::kinds::flow::noop;
use mgmt_site::assemble;

use super::*;
use crate::cli::args;
use crate::cli::help::explain::topics::{self, KeyDoc};
use crate::cli::help::explain::{collect, format};

fn explain_topic(topic: Option<&str>, json: bool, width: usize) -> Result<String, Failure> {
    let args = args::ExplainArgs {
        site: args::KindSiteArgs::default(),
        topic: topic.map(str::to_owned),
        output: args::OutputArgs { json, format: None },
    };
    let mut out = Vec::new();
    explain(&args, &[&noop::INFO], width, &mut out)?;
    Ok(String::from_utf8(out).expect("texts are text"))
}

fn check(topic: Option<&str>, json: bool, expected: Expect) {
    expected.assert_eq(&explain_topic(topic, json, 60).expect("the topic exists"));
}

#[test]
fn the_list_names_kinds_and_topics() {
    check(
        None,
        false,
        expect![[r#"
            Kinds of resources:
              noop        does nothing; orders groups of resources

            Other topics:
              meta        retries, timeouts and other meta parameters
              graph       the graph file format and common resource keys
              edges       dependencies that mgmt adds automatically
              notify      handlers: reload a service after a change
              values      variables, `entries` and {{ expressions }}
              layers      value overrides for selected hosts
              loops       loops and conditions: `for`, `when`, `hosts`
              templates   Jinja templates, filters and functions
              modules     reusable graph files, included with `use`
              kinds       custom resource kinds, written as scripts
              facts       host information for use in expressions
              collect     sharing values and resources between hosts
              waiting     values not available yet; `check` and `once`
              secrets     encrypted value files
              tests       site and module tests for `mgmt test`
              reasons     why a resource waits, is paused or failed
              deploy      canary, health check and rollback settings
              etcd        using the mesh as an etcd server
              settings    agent settings in /etc/mgmt/agent.yaml
              exit-codes  what each exit code means, and what to do

            Details:  mgmt explain noop
        "#]],
    );
}

#[test]
fn a_kind_is_explained_from_its_table() {
    check(
        Some("Noop"),
        false,
        expect![[r#"
            noop: does nothing; orders groups of resources

            Example:
              resources:
                noop:
                - name: all-users-exist
                  comment: all users exist from here on

            Parameters:
              comment         String. A note for readers of the file.
              pass            Boolean; default: false. Pass a refresh on
                              to the resources that this one notifies.

            How it works:
              Changes nothing and is always in the desired state. Use it
              to order groups of resources: let many resources come
              before one noop, and others after it.

            What is watched:
              Nothing is watched. Ignores notifications, unless `pass`
              is set.

            What can be undone:
              The resource changes nothing, so there is nothing to undo.

            Every resource also has: name, names, meta, after,
            order_after, notify, hosts, sensitive, for, when (mgmt
            explain graph).

            In the status, this word is also a reason:

            noop: a resource is not repaired because `noop` is set, so
            drift is only reported.

              Group               Paused
              Lasts until         you remove `noop`
              Dependents          run
              Notifications       dropped
              mgmt apply          exits with 0
              status --check      WARNING
              Verification        passes

            All reasons:  mgmt explain reasons
        "#]],
    );
}

#[test]
fn a_kind_is_printed_as_json() {
    check(
        Some("noop"),
        true,
        expect![[r#"
            {
              "format_version": 1,
              "kind": {
                "name": "noop",
                "summary": "does nothing; orders groups of resources",
                "notes": [
                  "Changes nothing and is always in the desired state. Use it to order groups of resources: let many resources come before one noop, and others after it.",
                  "Nothing is watched. Ignores notifications, unless `pass` is set.",
                  "The resource changes nothing, so there is nothing to undo."
                ],
                "watches": [
                  "Nothing is watched. Ignores notifications, unless `pass` is set."
                ],
                "undo": [
                  "The resource changes nothing, so there is nothing to undo."
                ],
                "parameters": [
                  {
                    "name": "comment",
                    "shape": "text",
                    "choices": null,
                    "default": null,
                    "doc": "A note for readers of the file.",
                    "rare": false
                  },
                  {
                    "name": "pass",
                    "shape": "bool",
                    "choices": null,
                    "default": "false",
                    "doc": "Pass a refresh on to the resources that this one notifies.",
                    "rare": false
                  }
                ],
                "example": "resources:\n  noop:\n  - name: all-users-exist\n    comment: all users exist from here on\n"
              }
            }
        "#]],
    );
}

#[test]
fn texts_are_wrapped_to_the_width() {
    let kinds = KINDS.iter().map(|info| info.name);
    for topic in kinds.chain(TOPICS.map(|(name, _)| name)) {
        for width in [80, 100] {
            let args = args::ExplainArgs {
                site: args::KindSiteArgs::default(),
                topic: Some(topic.to_owned()),
                output: args::OutputArgs { json: false, format: None },
            };
            let mut out = Vec::new();
            explain(&args, KINDS, width, &mut out).expect("the topic exists");
            let text = String::from_utf8(out).expect("texts are text");
            // Examples are not wrapped.
            let mut parts = text.split("\nExample:");
            let before = parts.next().unwrap().lines();
            let after =
                parts.flat_map(|rest| rest.lines().skip(1).skip_while(|line| line.is_empty() || line.starts_with(' ')));
            let long: Vec<_> = before.chain(after).filter(|line| line.chars().count() > width).collect();
            assert!(long.is_empty(), "{topic}: {long:?}");
        }
    }
}

#[test]
fn every_reason_is_listed_and_explained() {
    let list = explain_topic(Some("reasons"), false, 200).unwrap();
    for reason in Reason::ALL {
        let doc = reasons::describe(*reason);
        assert!(list.contains(&format!("\n  {} ", doc.reason)), "{list}");
        let args = args::ExplainArgs {
            site: args::KindSiteArgs::default(),
            topic: Some(doc.reason.to_owned()),
            output: args::OutputArgs { json: false, format: None },
        };
        let mut out = Vec::new();
        explain(&args, KINDS, 200, &mut out).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(text.contains(doc.meaning) && text.contains(doc.until), "{text}");
    }
}

#[test]
fn notify_is_explained() {
    for topic in ["notify", "handlers"] {
        assert!(explain_topic(Some(topic), false, 80).unwrap().starts_with("notify: a list of resources to refresh"));
    }
}

#[test]
fn unknown_topics_are_usage_errors_with_a_suggestion() {
    for (topic, message) in [
        ("metta", "unknown topic 'metta' (did you mean 'meta'?)"),
        ("nopo", "unknown kind 'nopo' (did you mean 'noop'? `mgmt explain` lists the kinds)"),
        ("service", "unknown kind 'svc' (`mgmt explain` lists the kinds)"),
        ("augeas", "the kind 'augeas' is not supported (use `file` or `line`)"),
    ] {
        assert_eq!(explain_topic(Some(topic), false, 80), Err(Failure::new(Exit::Usage, message)), "{topic}");
    }
}

#[test]
fn the_tables_match_the_supported_keys() {
    fn names(keys: &[KeyDoc]) -> BTreeSet<&str> {
        keys.iter().map(|key| key.name).collect()
    }
    assert_eq!(names(&topics::META_KEY_DOCS), assemble::META_KEYS.into_iter().collect());
    assert_eq!(names(&format::TOP_KEY_DOCS), assemble::TOP_KEYS.into_iter().collect());
    assert_eq!(names(&collect::ITEM_KEY_DOCS), assemble::COLLECT_KEYS.into_iter().collect());
    assert_eq!(names(&format::RESOURCE_KEY_DOCS), assemble::COMMON_KEYS.into_iter().collect());
}
