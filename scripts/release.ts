#!/usr/bin/env node
/**
 * `npm run release`: builds all release artefacts in `dist-release/`, for verified code. Another job
 * of .github/workflows/release.yml signs them; see docs/development/releasing.md.
 */
import { spawnSync } from 'node:child_process';
import {
  copyFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { dirname, join } from 'node:path';
import { buildRepository } from '../deploy/package/apt-dnf-repository.ts';
import {
  buildReleaseManifest,
  extractReleaseNotes,
  packHelmChart,
  RELEASE_PUBLIC_KEY_FILE,
  toAssetName,
} from '../deploy/package/release-files.ts';
import { errorText } from '../lib/core/errors.ts';
import { parseProgramOptions } from '../lib/core/io/developer-tools.ts';
import { sh } from '../lib/core/shell.ts';

const root = dirname(import.meta.dirname);
const dist = join(root, 'dist');
const out = join(root, 'dist-release');
parseProgramOptions({ options: {} });
/**
 * The tools that a release requires. Each key is a command that tests whether a tool is installed,
 * and each value names the package to install if the command fails.
 */
const TOOLS = {
  'dpkg-deb --version': 'dpkg',
  'rpmbuild --version': 'rpm',
  'apt-ftparchive --version': 'apt-utils',
  'createrepo_c --version': 'createrepo-c',
  'docker buildx version': 'the Docker buildx plugin',
};

/** Runs a shell command, and throws if it fails. Returns its output if `isShown` is false. */
function run(command: string, isShown = true): string {
  const stdio = isShown ? 'inherit' : 'pipe';
  const { status, stdout } = spawnSync('sh', ['-c', command], { cwd: root, stdio });
  if (status !== 0) throw new Error(`command failed: ${command}`);
  return isShown ? '' : stdout.toString();
}

/** Throws unless only documents and benchmark results have changed since the verified commit. */
function assertVerified(): void {
  const page = readFileSync(join(root, 'docs/development/verification.md'), 'utf8');
  const commit = /`npm run verify` passed on commit `(\w[\w.-]*)`/.exec(page)?.[1];
  const code = `':!*.md' ':!bench/results'`;
  if (commit === undefined || run(`git diff --name-only ${commit} -- ${code}`, false) !== '') {
    throw new Error(
      'run npm run verify on this code, and copy its result to docs/development/verification.md',
    );
  }
}

function release(): void {
  assertVerified();
  run('npm run check');
  for (const [command, source] of Object.entries(TOOLS)) {
    if (spawnSync('sh', ['-c', command]).status !== 0) throw new Error(`install ${source} first`);
  }
  const dockerfile = readFileSync(join(root, 'deploy/kubernetes/Dockerfile'), 'utf8');
  if (/^FROM (?!\S+@sha256:)/m.test(dockerfile))
    throw new Error('a base image is not pinned; run deploy/package/pin-inputs.sh and commit');
  const key = join(root, 'deploy', RELEASE_PUBLIC_KEY_FILE);
  const isSigned = existsSync(key);
  if (run('git status --porcelain', false) !== '') {
    throw new Error('the working tree has uncommitted changes; commit them first');
  }
  const { version } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'));
  // scripts/build-version.ts cannot place development builds around other kinds of prerelease.
  if (!/^\d+\.\d+\.\d+(-rc\.\d+)?$/.test(version)) {
    throw new Error(`the version in package.json must be X.Y.Z or X.Y.Z-rc.N, not ${version}`);
  }
  const changelog = readFileSync(join(root, 'CHANGELOG.md'), 'utf8');
  const notes = extractReleaseNotes(changelog, version, { isSigned });
  const imageRepository = process.env['IMAGE_REPOSITORY'] ?? '';
  const manifest = buildReleaseManifest(root, imageRepository);

  rmSync(out, { recursive: true, force: true });
  const built = join(out, 'built');
  mkdirSync(built, { recursive: true });
  // The commit may not have its tag yet.
  const exactVersion = `WEAVE_BUILD_VERSION=${version}`;
  run(`${exactVersion} npm run package -- --architecture all --out ${sh`${built}`}`);
  const files = readdirSync(built, { withFileTypes: true }).filter((entry) => entry.isFile());
  for (const { name } of files) copyFileSync(join(built, name), join(out, toAssetName(name)));
  for (const architecture of ['x64', 'arm64']) {
    // `npm run package` only warns about this.
    if (!existsSync(join(dist, `aegis/${architecture}.so`))) {
      throw new Error(`AEGIS-256 was not compiled for ${architecture}; see the errors above`);
    }
    const sbom = join(built, `weave-linux-${architecture}/sbom.cdx.json`);
    copyFileSync(sbom, join(out, `sbom-${architecture}.cdx.json`));
  }
  rmSync(built, { recursive: true });
  // apt and dnf refuse an unsigned repository.
  if (isSigned) buildRepository(out, version, readFileSync(key, 'utf8'));
  const image = `type=oci,dest=${out}/weave-net-${version}.oci.tar`;
  const source = `--build-arg ${exactVersion} --file deploy/kubernetes/Dockerfile --tag weave-net:${version} .`;
  run(sh`docker buildx build --platform linux/amd64,linux/arm64 --output ${image} ` + source);
  writeFileSync(join(out, 'weave-net.yaml'), manifest);
  packHelmChart(root, out, version, imageRepository);
  writeFileSync(join(out, 'release-notes.md'), notes);
  console.log(`Release ${version} is in ${out}. Complete it with deploy/package/sign-release.sh.`);
}

try {
  release();
} catch (error) {
  console.error(`Release failed: ${errorText(error)}`);
  process.exitCode = 1;
}
