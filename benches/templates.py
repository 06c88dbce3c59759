#!/usr/bin/env python3
"""Renders the templates of Ansible roles with ansible-core and with mgmt, and compares the bytes.

  benches/templates.py [--diff] PROGRAM DIRECTORY...   every role at or below these directories
  benches/templates.py --cases                         checks the results in src/site/testdata/ansible.yaml

It needs ansible-core 2.19 or later. Both sides get the defaults and variables of a role as they are written, and the
facts below as plain values. mgmt gets only the values that a template uses, so that one refused value does not hide all
templates of its role. Templates that Ansible itself cannot render are not counted. Nothing is applied, and templates
with other lookups than `template` and `vars` are left out.

The exit status is 1 if a result differs without a warning, in a way that docs/reference/ansible.md does not list.
"""
import argparse, collections, difflib, json, pathlib, re, shutil, subprocess, sys, tempfile, warnings

warnings.simplefilter("ignore")
import yaml
from ansible.parsing.dataloader import DataLoader
from ansible.plugins.loader import init_plugin_loader
from ansible.template import Templar, trust_as_template

FACTS = """\
ansible_managed: Ansible managed
ansible_role_name: role
inventory_hostname: web1
ansible_hostname: web1
ansible_fqdn: web1.example.org
ansible_domain: example.org
ansible_os_family: Debian
ansible_distribution: Debian
ansible_distribution_release: bookworm
ansible_distribution_major_version: "12"
ansible_distribution_version: "12.5"
ansible_processor_vcpus: 4
ansible_memtotal_mb: 4096
ansible_facts: {os_family: Debian, distribution: Debian, distribution_release: bookworm, distribution_major_version: "12",
  distribution_version: "12.5", system: Linux, architecture: x86_64, hostname: web1, fqdn: web1.example.org, domain: example.org,
  processor_vcpus: 4, processor_count: 2, memtotal_mb: 4096, service_mgr: systemd, virtualization_type: kvm,
  mounts: [{mount: /, fstype: ext4}], packages: {systemd: [{version: "252"}]}, default_ipv4: {address: 192.0.2.1}}
ansible_fips: false
ansible_service_mgr: systemd
ansible_processor_cores: 4
ansible_default_ipv4: {address: 192.0.2.1, netmask: 255.255.255.0, gateway: 192.0.2.254, interface: eth0}
inventory_hostname_short: web1
group_names: [web]
sshd_version: "9.2"
haproxy_version: "2.6"
mysql_cli_version: "8.0.36"
apache_vhosts_version: "2.4"
fail2ban_version: "1.0.2"
samba_version: "4.17.12"
"""
VALUE_FILES = ["defaults/main.yml", "defaults/main.yaml", "vars/main.yml", "vars/Debian.yml", "vars/Debian-12.yml", "vars/Debian_12.yml"]
WORD = re.compile(r"[A-Za-z_]\w*")


def top_level_pieces(text):
    """The text of each top-level key, unchanged."""
    root = yaml.compose(text)
    if not isinstance(root, yaml.MappingNode):
        return {}
    lines = text.splitlines(keepends=True)
    starts = [key.start_mark.line for key, _ in root.value] + [len(lines)]
    pieces = {}
    for (key, _), start, end in zip(root.value, starts, starts[1:]):
        pieces[key.value] = "".join(line for line in lines[start:end] if line.rstrip() != "...").rstrip("\n") + "\n"
    return pieces


def role_values(role):
    pieces = top_level_pieces(FACTS)
    for path in sorted(role.glob("defaults/main/*.yml")) + [role / name for name in VALUE_FILES]:
        if path.is_file():
            pieces.update(top_level_pieces(path.read_text(errors="replace")))
    for name, text in list(pieces.items()):  # Many roles copy __NAME to NAME with set_fact.
        if name.startswith("__") and name[2:] not in pieces:
            pieces[name[2:]] = text[2:]
    return pieces


def used_values(source, role, pieces):
    used, todo, seen = set(), [source], set()
    while todo:
        text = todo.pop()
        for name in re.findall(r"(?:include|import|from|extends)\s+['\"]([^'\"]+)", text):
            for path in set(filter(pathlib.Path.is_file, role.glob("templates/**/" + pathlib.Path(name).name))) - seen:
                seen.add(path)
                todo.append(path.read_text(errors="replace"))
        for word in set(WORD.findall(" ".join(re.findall(r"\{[{%].*?[%}]\}", text, re.S)))) & pieces.keys() - used:
            used.add(word)
            todo.append(pieces[word])
    return [name for name in pieces if name in used]


def with_ansible(source, values, search_path=()):
    if re.search(r"\b(lookup|query|q)\(\s*(?!['\"](ansible\.builtin\.)?(template|vars)['\"])", source + values):
        raise ValueError("uses a lookup")
    loader = DataLoader()
    variables = dict(loader.load(trust_as_template(values)) or {})
    templar = Templar(loader=loader, variables=variables).copy_with_new_env(searchpath=list(map(str, search_path)))
    # The settings of the `template` module.
    result = templar.template(trust_as_template(source), escape_backslashes=False, overrides={"trim_blocks": True})
    return "" if result is None else str(result)


def with_mgmt(program, directory, template, names, values):
    """The text, or None, and the messages."""
    (directory / "values.yaml").write_text(values)
    declared = "".join(f"  {name}:\n" for name in names)
    (directory / "graph.yaml").write_text(
        (f"values:\n{declared}layers:\n- file: values.yaml\n" if names else "")
        + f"resources:\n  file:\n  - path: /nonexistent/out\n    template: {json.dumps(template)}\n")
    run = subprocess.run([program, "expand", "--prefix", ".state", "--hostname", "web1", "--format", "json", "graph.yaml"],
                         cwd=directory, capture_output=True, text=True, timeout=120)
    if run.returncode:
        return None, run.stderr
    return json.loads(run.stdout)["documents"][0]["resources"]["file"][0].get("content") or "", run.stderr


def lower(text):
    return re.sub(r"\b(True|False)\b", lambda word: word[0].lower(), text)


def without_tag_indentation(source):
    """The template without the blanks before a line of nothing but tags."""
    tag = r"(?:\{%(?!\+)(?:(?!%\}).)*%\}|\{#(?:(?!#\}).)*#\})"
    return re.sub(rf"^[ \t]+(?=(?:{tag}[ \t]*)+$)", "", source, flags=re.M | re.S)


def listed_differences(source, values, search_path, theirs, ours):
    """Takes the listed differences away one by one. Returns those that it has met, or None if another one is left."""
    found, dedented = [], with_ansible(without_tag_indentation(source), values, search_path)
    if dedented != theirs:
        found.append("a line with nothing but tags vanishes whole")
    theirs = dedented
    for name, applies, change in [
        ("true for True", True, lower),
        ("yes and no print as they are written", re.search(r"(?im): +(yes|no|on|off)\b", values),
         lambda text: re.sub(r"(?i)\b(no|off)\b", "false", re.sub(r"(?i)\b(yes|on)\b", "true", lower(text)))),
        ("quote always adds quotes", re.search(r"\|\s*quote", source + values), lambda text: text.replace("'", "")),
        ("a result that is a list or a boolean keeps its last newline", re.fullmatch(r"\[.*\]|True|False", theirs),
         lambda text: text.rstrip("\n")),
    ]:
        distance = lambda a, b: sum(line[0] in "+-" for line in difflib.unified_diff(a.split("\n"), b.split("\n"), n=0))
        if applies and distance(change(theirs), change(ours)) < distance(theirs, ours):
            found.append(name)
            theirs, ours = change(theirs), change(ours)
    return found if theirs == ours else None


def compare(program, site, path, pieces):
    """The verdict on one template, its details, and both results."""
    source, search_path = path.read_text(errors="replace"), [path.parent, site / "templates", site]
    names = used_values(source, site, pieces)
    values = "".join(pieces[name] for name in names)
    try:
        theirs = with_ansible(source, values, search_path)
    except Exception as error:
        return "not counted", [repr(str(error)[:100])], None
    ours, messages = with_mgmt(program, site, str(path.relative_to(site)), names, values)
    first_message = [re.sub(r"'[^']*'", "'…'", line.split(": ", 2)[-1].split(" (")[0]) for line in messages.splitlines()[:1]]
    if ours is None:
        return "refused", first_message, None
    elif ours == theirs:
        return "identical", [], None
    elif (found := listed_differences(source, values, search_path, theirs, ours)) is not None:
        return "listed difference", found, (theirs, ours)
    return ("warned" if messages else "SILENT"), first_message, (theirs, ours)


def check_cases():
    head, cases = (pathlib.Path(__file__).parent / "../src/site/testdata/ansible.yaml").read_text().split("cases:\n", 1)
    values = re.sub(r"(?m)^  ", "", head.split("values:\n", 1)[1])
    cases = yaml.safe_load(cases)
    wrong = [case for case in cases if with_ansible(case["template"], values) != case["result"]]
    print(*wrong, f"{len(cases)} cases, {len(wrong)} differ", sep="\n")
    return int(bool(wrong))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cases", action="store_true")
    parser.add_argument("--diff", action="store_true", help="print the differences")
    parser.add_argument("paths", nargs="*", type=lambda path: pathlib.Path(path).resolve())
    args = parser.parse_args()
    init_plugin_loader()
    if args.cases:
        return check_cases()
    roles = sorted(tasks.parent for top in args.paths[1:] for tasks in top.rglob("tasks")
                   if (tasks.parent / "templates").is_dir() and not {"tests", "molecule"} & set(tasks.relative_to(top).parts))
    totals, details, counted_roles = collections.Counter(), collections.Counter(), set()
    for role in roles:
        with tempfile.TemporaryDirectory() as scratch:
            site, pieces = pathlib.Path(scratch), role_values(role)
            shutil.copytree(role / "templates", site / "templates")
            for path in sorted(filter(pathlib.Path.is_file, (site / "templates").rglob("*"))):
                verdict, reasons, results = compare(args.paths[0], site, path, pieces)
                totals[verdict] += 1
                if verdict != "not counted":
                    counted_roles.add(role)
                    details.update(f"{verdict}: {reason}" for reason in reasons)
                print(f"{verdict:18}{role.name}/{path.relative_to(site / 'templates')}", *reasons, sep="; ")
                if args.diff and results:
                    lines = difflib.unified_diff(*(text.split("\n") for text in results), n=0, lineterm="")
                    print(*(f"    {line}" for line in list(lines)[2:]), sep="\n")
    if not counted_roles:
        parser.error("there is no role with a template that Ansible renders")
    print(f"\n{len(counted_roles)} roles", *(f"{count:5} {name}" for name, count in totals.most_common() + sorted(details.items())), sep="\n")
    return int(totals["SILENT"] > 0)


if __name__ == "__main__":
    sys.exit(main())
