# `cargo xtask dist` defines `hstore_version`, `hstore_license` and `tree`, the files of the tarball.
# No script starts, enables or restarts the service, or deletes its data.

# The programs are already stripped, and must stay the same as in the other packages.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: hstore
Version: %{hstore_version}
Release: 1
Summary: Distributed key-value store compatible with etcd
License: %{hstore_license}
Recommends: ca-certificates

%description
hstore replicates keys and values with Raft and serves the etcd v3 API.

This package contains the server, the command-line client and a systemd unit.
Installing it does not start the service.

%install
mkdir -p "%{buildroot}/etc/hstore"
cp -R "%{tree}" "%{buildroot}/usr"
mv "%{buildroot}/usr/share/doc/hstore/hstore.env" "%{buildroot}/etc/hstore"
rmdir "%{buildroot}/usr/share/doc/hstore" "%{buildroot}/usr/share/doc"
gzip -9 --no-name "%{buildroot}"/usr/share/man/man1/*

# An unconfigured node would create its own cluster, and upgrading all machines at once would restart
# a majority.
%post
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi

# The argument is 0 when the package is removed, but not when it is upgraded.
%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl disable --now hstore.service || true
fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
fi

%files
%defattr(644, root, root, 755)
%dir /etc/hstore
%config(noreplace) %attr(600, root, root) /etc/hstore/hstore.env
%attr(755, root, root) /usr/bin/*
/usr/lib/systemd/system/hstore.service
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/hstore
%license /usr/share/licenses/hstore
/usr/share/man/man1/*
/usr/share/zsh/site-functions/*
