#!/usr/bin/env bash
# Packs the binary that `make build-lto` made: a .deb, a tarball that runs on any x86-64 Linux, debug information apart, a bill of materials and
# checksums. The same binary and commit give the same bytes. Result: target/package/.
#
# TERN=FILE packs another binary.
set -euo pipefail
. "$(dirname "$0")/../common.sh"

output=$target_dir/package
[ -x "$tern" ] || fail "$tern is not there: run 'make package', which builds it"
for tool in dpkg-deb dpkg-shlibdeps objcopy strip; do
  command -v "$tool" >/dev/null || fail "$tool is missing: apt-get install dpkg-dev binutils"
done

version=$("$tern" version | cut -d' ' -f2)
architecture=$(dpkg --print-architecture)
platform=linux-$(uname -m)
# All times in packages are the commit's.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$project" log -1 --format=%ct)}
export SOURCE_DATE_EPOCH LC_ALL=C TZ=UTC
umask 022

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# put MODE SOURCE DESTINATION
put() { install -D -m "$1" "$2" "$3"; }

# The binary as users get it, and what a debugger finds by its build id.
split_binary() {
  local id debug_file
  id=$(readelf -n "$tern" | sed -n 's/.*Build ID: //p')
  [ -n "$id" ] || fail "$tern has no build id, so its debug information could not be found again: link it with --build-id"
  debug_file=usr/lib/debug/.build-id/${id:0:2}/${id:2}.debug
  mkdir -p "$work/deb/tern-dbgsym/$(dirname "$debug_file")" "$work/bin"
  objcopy --only-keep-debug --compress-debug-sections=zlib "$tern" "$work/deb/tern-dbgsym/$debug_file"
  chmod 644 "$work/deb/tern-dbgsym/$debug_file"
  strip -o "$work/bin/tern" "$tern"
}

# Files that belong to every kind of package, below a folder.
put_documents() {
  local file
  for file in README.md CHANGELOG.md ARCHITECTURE.md LICENSE; do put 644 "$project/$file" "$1/$file"; done
  (cd "$project/deploy" && find . -type f -not -path './package/*' -not -path './compiler/*' -not -name '*.sh' -not -name '*.pl' -print) |
    while read -r file; do put 644 "$project/deploy/$file" "$1/deploy/$file"; done
}

# make_package NAME COMPRESSION DEPENDS DESCRIPTION: from $work/deb/NAME, with the rest of the description on standard input.
make_package() {
  local package=$1 compression=$2 depends=$3 description=$4
  local root=$work/deb/$package
  mkdir -p "$root/DEBIAN"
  {
    printf 'Package: %s\nVersion: %s\nArchitecture: %s\n' "$package" "$version" "$architecture"
    printf 'Maintainer: The Tern authors <tern@example.org>\nSection: database\nPriority: optional\n'
    printf 'Installed-Size: %s\nDepends: %s\nDescription: %s\n' "$(du -sk --apparent-size "$root" | cut -f1)" "$depends" "$description"
    sed 's/^/ /'
  } >"$root/DEBIAN/control"
  (cd "$root" && find . -path ./DEBIAN -prune -o -type f -print | sort | sed 's,^\./,,' | xargs -d '\n' md5sum) >"$root/DEBIAN/md5sums"
  find "$root" -newermt "@$SOURCE_DATE_EPOCH" -print0 | xargs -0r touch --no-dereference --date "@$SOURCE_DATE_EPOCH"
  dpkg-deb --root-owner-group "-Z$compression" --build "$root" "$output/${package}_${version}_$architecture.deb" >/dev/null
}

# What the binary needs of the system, with the versions from which on that has it.
libraries() {
  mkdir -p "$work/shlibs/debian"
  printf 'Source: tern\n\nPackage: tern\nArchitecture: any\n' >"$work/shlibs/debian/control"
  (cd "$work/shlibs" && dpkg-shlibdeps -O -e "$work/bin/tern" 2>/dev/null) | sed 's/^shlibs:Depends=//'
}

make_deb() {
  local root=$work/deb/tern script
  put 755 "$work/bin/tern" "$root/usr/bin/tern"
  put 644 "$project/deploy/package/tern.service" "$root/usr/lib/systemd/system/tern.service"
  put_documents "$root/usr/share/doc/tern"
  mkdir -p "$root"/usr/share/{man/man1,bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
  "$tern" man "$root/usr/share/man/man1"
  gzip -9n "$root"/usr/share/man/man1/*
  "$tern" completions bash >"$root/usr/share/bash-completion/completions/tern"
  "$tern" completions zsh >"$root/usr/share/zsh/vendor-completions/_tern"
  "$tern" completions fish >"$root/usr/share/fish/vendor_completions.d/tern.fish"
  printf 'Copyright: the authors of Tern\nTern is licensed under the Apache License 2.0: /usr/share/common-licenses/Apache-2.0\nWhat it is made of: tern.cdx.json\n' >"$root/usr/share/doc/tern/copyright"
  put 644 "$work/bom.json" "$root/usr/share/doc/tern/tern.cdx.json"
  for script in postinst prerm postrm; do put 755 "$project/deploy/package/$script" "$root/DEBIAN/$script"; done
  make_package tern zstd "$1, passwd" 'replicated, highly available time-series database for metrics' <<'END'
Three nodes agree on every write through Raft. Tern speaks Prometheus: it
scrapes by its configuration file, takes remote write, and answers PromQL.
.
Nothing starts by itself: run "tern init" first.
END
}

make_debug_deb() {
  make_package tern-dbgsym none "tern (= $version)" 'debug information of tern' <<<'gdb, perf and coredumpctl find it by themselves.'
}

# With the C library it was linked with, and that library's loader: so it runs where the system's own is older, or of another kind.
make_tarball() {
  local name=tern-$version-$platform library
  local root=$work/$name
  put 755 "$work/bin/tern" "$root/lib/tern"
  put 755 "$project/deploy/package/portable.sh" "$root/tern"
  ldd "$tern" | grep -o '/[^ ]*' | sort -u | while read -r library; do
    put 755 "$library" "$root/lib/$(basename "$library")"
    put 644 "$(copyright_of "$library")" "$root/licenses/$(basename "$library")"
  done
  put 644 "$project/deploy/package/tern.service" "$root/tern.service"
  put 644 "$work/bom.json" "$root/tern.cdx.json"
  put_documents "$root"
  tar --sort=name --mtime "@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -C "$work" -c "$name" | gzip -9n >"$output/$name.tar.gz"
}

# owner FILE: the Debian package that a library is from. Its files may be listed by the path without /usr.
owner() { { dpkg -S "$1" || dpkg -S "$(readlink -f "$1")" || dpkg -S "${1#/usr}"; } 2>/dev/null | head -n 1 | cut -d: -f1; }

copyright_of() { readlink -f "/usr/share/doc/$(owner "$1")/copyright"; }

# CycloneDX: every crate that is compiled in, with its checksum and licence, and the system's libraries.
make_bom() {
  local library package
  {
    cargo tree --offline --locked --manifest-path "$project/Cargo.toml" --package tern --edges normal,no-proc-macro \
      --target "$(uname -m)-unknown-linux-gnu" --prefix none --format '{p}|{l}' | sed 's/ (\*)$//; s/ (\/[^)]*)//' | sort -u | sed 's/^/cargo /'
    ldd "$tern" | grep -o '/[^ ]*' | sort -u | while read -r library; do
      package=$(owner "$library")
      dpkg-query -W -f "deb $package v\${Version}|\n" "$package"
    done | sort -u
  } | awk -v version="$version" -v lock="$project/Cargo.lock" '
    BEGIN {
      while ((getline line <lock) > 0) {
        split(line, part, "\"")
        if (line ~ /^name = /) name = part[2]
        if (line ~ /^version = /) number = part[2]
        if (line ~ /^checksum = /) sums[name " v" number] = part[2]
      }
      printf "{\n  \"bomFormat\": \"CycloneDX\",\n  \"specVersion\": \"1.5\",\n  \"version\": 1,\n"
      printf "  \"metadata\": {\"component\": {\"type\": \"application\", \"name\": \"tern\", \"version\": \"%s\"}},\n  \"components\": [", version
    }
    {
      kind = $1; name = $2; split(substr($0, length(kind) + length(name) + 4), rest, "|")
      number = rest[1]; sub(/ .*/, "", number); license = rest[2]
      url = (kind == "deb" ? "pkg:deb/debian/" : "pkg:cargo/") name "@" number
      gsub(/\+/, "%2B", url)
      printf "%s\n    {\"type\": \"library\", \"name\": \"%s\", \"version\": \"%s\", \"purl\": \"%s\"", (NR > 1 ? "," : ""), name, number, url
      if (license != "") printf ", \"licenses\": [{\"expression\": \"%s\"}]", license
      if ((name " v" number) in sums) printf ", \"hashes\": [{\"alg\": \"SHA-256\", \"content\": \"%s\"}]", sums[name " v" number]
      printf "}"
    }
    END { printf "\n  ]\n}\n" }' >"$work/bom.json"
}

rm -rf "$output"
mkdir -p "$output"
split_binary
make_bom
depends=$(libraries)
make_deb "$depends"
make_debug_deb
make_tarball
put 644 "$work/bom.json" "$output/tern-$version.cdx.json"
(cd "$output" && sha256sum -- * >SHA256SUMS)
say "Packages in $output:"
(cd "$output" && ls -sh1)
