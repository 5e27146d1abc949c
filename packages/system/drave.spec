# Made by packages/build, which passes the version and the folder with all files.
Name: drave
Version: %{drave_version}
Release: 1
Summary: Event streaming broker that speaks Kafka's protocol
License: Apache-2.0
Requires(post): shadow-utils
Recommends: ca-certificates
Recommends: bash-completion
Suggests: krb5-libs

# The program is built and stripped already.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none

%description
drave does the job of Apache Kafka as one native program: producers, consumers
and tools for Kafka work with it unmodified. An acknowledged record is on disk
on a majority of its partition's replicas.

%install
cp -a %{drave_files}/. %{buildroot}/

%files
%config(noreplace) %verify(not group) /etc/drave/node.toml
%dir /etc/drave
/usr/bin/drave
/usr/lib/systemd/system/drave.service
/usr/share/bash-completion/completions/drave
/usr/share/doc/drave
/usr/share/drave
/usr/share/fish/vendor_completions.d/drave.fish
/usr/share/man/man1/drave*.1.gz
/usr/share/zsh/site-functions/_drave

%post -f %{drave_scripts}/after-install.sh
%preun -f %{drave_scripts}/before-removal.sh
%postun -f %{drave_scripts}/after-removal.sh
