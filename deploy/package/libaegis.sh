#!/bin/sh
# Builds libaegis as DIST/aegis/x64.so and DIST/aegis/arm64.so, for each architecture that has a
# compiler installed. The source comes from the library author's Python package.
set -eu
mkdir -p "$1/aegis"
out=$(cd "$1/aegis" && pwd)
x64_cc=x86_64-linux-gnu-gcc arm64_cc=aarch64-linux-gnu-gcc
# Only Debian names the native compiler like a cross compiler.
case $(uname -m) in x86_64) x64_cc=gcc ;; aarch64) arm64_cc=gcc ;; esac
script=$(readlink -f "$0")
# is_due ARCHITECTURE COMPILER succeeds if the library can be built and is missing or outdated.
is_due() { command -v "$2" >/dev/null && ! [ "$out/$1.so" -nt "$script" ]; }
is_due x64 $x64_cc || is_due arm64 $arm64_cc || exit 0
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

cat >source.txt <<'END'
pyaegis==0.3.1 --hash=sha256:dfd29aac950e5d0c521ab22c1a17ae5189e915f76e981d86c3725e92985d1680
END
# To read the package's metadata, pip would download unpinned build tools and run them. This
# stand-in for the build tool copies the metadata from the archive instead.
mkdir -p tool/setuptools
touch tool/setuptools/__init__.py
cat >tool/setuptools/build_meta.py <<'END'
import os, shutil
def prepare_metadata_for_build_wheel(directory, config_settings=None):
    os.mkdir(f"{directory}/pyaegis.dist-info")
    shutil.copy("PKG-INFO", f"{directory}/pyaegis.dist-info/METADATA")
    return "pyaegis.dist-info"
END
PYTHONPATH=$PWD/tool pip3 download --quiet --disable-pip-version-check --no-deps --no-binary=pyaegis \
  --no-build-isolation --ignore-requires-python --require-hashes --requirement source.txt
tar -xzf pyaegis-*.tar.gz --strip-components=1
cp PKG-INFO LICENSE "$out"

# compile ARCHITECTURE COMPILER OPTION...
compile() {
  is_due "$1" "$2" || return 0
  target=$out/$1.so compiler=$2
  shift 2
  # aegis_init also initialises the other AEGIS variants, which are not built, so alias their
  # symbols.
  for variant in 128l 128x2 128x4 256x2 256x4; do
    set -- "$@" "-Wl,--defsym=aegis${variant}_pick_best_implementation=aegis256_pick_best_implementation"
  done
  "$compiler" -O3 -fPIC -shared -Ic_src/include "$@" c_src/aegis256/*.c c_src/common/common.c \
    c_src/common/cpu.c -o "$target"
}
# lib/sys/crypto/aegis.ts checks that the CPU supports these instructions before loading the library.
compile x64 $x64_cc -maes -mavx
compile arm64 $arm64_cc -march=armv8-a+crypto
