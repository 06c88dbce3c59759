# The script `build` beside this file defines the version and stages the files.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global _buildhost mgmt
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: mgmt
Version: %{mgmt_version}
Release: %{mgmt_release}
Summary: Event-driven configuration management without a server
License: MIT OR Apache-2.0
AutoReqProv: no

%description
mgmt makes a host match a graph of resources, and repairs each departure as soon as it happens.

%install
mkdir -p %{buildroot}
cp -a %{staged}/. %{buildroot}

%files
%dir /etc/mgmt
%dir /etc/mgmt/agent.d
%dir /etc/mgmt/graph.d
/usr/bin/mgmt
/usr/lib/systemd/system/mgmt.service
/usr/share/bash-completion/completions/mgmt
%doc /usr/share/doc/mgmt
%doc /usr/share/man/man1/*

%post
%include %{shared_functions}
if has_other_unit; then
  explain_other_unit
elif [ "$1" = 1 ] && command -v systemctl >/dev/null; then
  systemctl --no-reload preset mgmt.service
  echo "mgmt: start the service with: systemctl enable --now mgmt"
fi

%preun
%include %{shared_functions}
if [ "$1" = 0 ] && ! has_other_unit && command -v systemctl >/dev/null; then
  systemctl --no-reload disable mgmt.service
  if systemd_runs; then systemctl stop mgmt.service; fi
  # Lets 'mgmt apply' prune under the name of the service. A failure is printed, and must not stop the removal.
  /usr/bin/mgmt setup --forget-service || :
fi

%postun
%include %{shared_functions}
if [ "$1" = 0 ] && systemd_runs; then systemctl daemon-reload; fi

%posttrans
%include %{shared_functions}
if systemd_runs && ! has_other_unit; then
  systemctl daemon-reload
  if systemctl --quiet is-active mgmt.service; then systemctl reload mgmt.service; fi
fi
