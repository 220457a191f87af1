/** Installs programs that Debian lacks, or has only in an old version, in the tool cache. */
import { spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
} from 'node:fs';
import { dirname, join } from 'node:path';
import { inOuterNetwork } from './outer-network.ts';
import { TOOL_CACHE } from './tool-cache.ts';

const MICROMAMBA = ['micromamba', 'create', '-y', '-q', '-c', 'conda-forge'];
const INSTALL_TIMEOUT_MS = 45 * 60_000;

/**
 * Installs conda-forge packages with micromamba. Returns a list with the directory of their
 * binaries, or an empty list if the installation failed.
 */
export const installFromCondaForge = (name: string, packages: readonly string[]): string[] =>
  installOnce(name, (prefix, finalPrefix) => [
    ...[...MICROMAMBA, ...packages, '-p', prefix],
    // Some binaries, such as runc, contain the absolute path of their libraries.
    `--relocate-prefix=${finalPrefix}`,
  ]);

/**
 * Builds static binaries with `go install`, for versions that conda-forge lacks too. Returns the
 * same as `installFromCondaForge`.
 */
export const installFromGoModule = (name: string, args: readonly string[]): string[] =>
  installOnce(name, (prefix) => [
    ...['env', 'CGO_ENABLED=0', `GOBIN=${prefix}/bin`],
    ...['go', 'install', '-gcflags=all=-dwarf=false', '-ldflags=-s -w', ...args],
  ]);

/**
 * Copies a Go module and runs a script in it. Kubernetes' module refers to others that are only in
 * its repository, so those are replaced with their releases. Its arguments are DIRECTORY MODULE
 * SCRIPT.
 */
const BUILD_IN_GO_MODULE = String.raw`
export out=$1/bin CGO_ENABLED=0 GOWORK=off
source=$(go mod download -json "$2" | sed -n 's/.*"Dir": "\(.*\)",/\1/p')
cp -R --no-preserve=mode "$source" "$1.source"; cd "$1.source"; rm -rf vendor; mkdir -p "$out"
release=$(echo "$2" | sed 's/.*@v1/v0/')
sed -i "s|=> ./staging/src/\(.*\)|=> \1 $release|" go.mod
export GOFLAGS='-mod=mod -gcflags=all=-dwarf=false -ldflags=-s'
eval "$3"`;

/**
 * Builds what `go install` cannot: test suites, and programs whose module replaces another.
 * `script` runs in the module's directory, and writes to the directory `$out`. Returns the same as
 * `installFromCondaForge`.
 */
export const buildInGoModule = (name: string, module: string, script: string): string[] =>
  installOnce(name, (prefix) => ['sh', '-ec', BUILD_IN_GO_MODULE, 'sh', prefix, module, script]);

/** Unpacks packages with a private apt state. Its arguments are DIRECTORY SOURCE PACKAGE... */
const UNPACK_FROM_DEBIAN = `
prefix=$1 source=$2; shift 2
mkdir -p "$prefix.apt/lists/partial"; cd "$prefix.apt"
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $source main" >sources.list
apt() {
  apt-get -qq -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=- \\
    -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD" -o APT::Sandbox::User=root "$@"
}
apt update; apt download "$@"
for package in *.deb; do dpkg-deb --extract "$package" .; done
mkdir -p "$prefix/bin"
find usr/bin usr/sbin -type f -exec mv -t "$prefix/bin" {} +`;

/**
 * Unpacks the binaries of another Debian release's packages, without their dependencies. Returns
 * the same as `installFromCondaForge`.
 */
export const installFromDebian = (
  name: string,
  release: string,
  packages: readonly string[],
): string[] =>
  debianMirror().flatMap((mirror) =>
    installOnce(name, (prefix) => [
      ...['sh', '-ec', UNPACK_FROM_DEBIAN, 'sh'],
      ...[prefix, `${mirror} ${release}`, ...packages],
    ]),
  );

/** Returns a list with the Debian mirror that the test machine uses, if it has one. */
export function debianMirror(): string[] {
  const folder = '/etc/apt/sources.list.d';
  const lists = existsSync(folder) ? readdirSync(folder).map((name) => join(folder, name)) : [];
  for (const path of [...lists, '/etc/apt/sources.list']) {
    const text = existsSync(path) ? readFileSync(path, 'utf8') : '';
    const url = /^(?:URIs:|deb(?: \[[^\]]*\])?) +(https?:\S+\/debian)\b/m.exec(text)?.[1];
    if (url !== undefined) return [url];
  }
  return [];
}

/**
 * Runs a command that fills a directory, which is then cached as `NAME-HASH`, unless that exists.
 * The hash is that of the command, so that a directory with other packages is never reused.
 */
function installOnce(
  name: string,
  command: (prefix: string, finalPrefix: string) => readonly string[],
): string[] {
  const hash = createHash('sha256').update(command('', '').join(' ')).digest('hex').slice(0, 8);
  const folder = join(TOOL_CACHE, `${name}-${hash}`);
  if (!existsSync(folder)) {
    mkdirSync(dirname(folder), { recursive: true });
    const started = mkdtempSync(`${folder}.`);
    const made = join(started, 'made');
    const [program = '', ...args] = inOuterNetwork(command(made, folder));
    const { status } = spawnSync(program, args, {
      stdio: ['ignore', 'ignore', 'inherit'],
      timeout: INSTALL_TIMEOUT_MS,
    });
    try {
      if (status === 0) renameSync(made, folder);
    } catch {
      // Another test finished installing first.
    }
    rmSync(started, { recursive: true });
  }
  return existsSync(folder) ? [join(folder, 'bin')] : [];
}
