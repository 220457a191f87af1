/**
 * Tests release verification, both by hand and through apt and dnf.
 *
 * @tools apt-ftparchive createrepo_c dnf gpg rpm
 * @suite ci
 */
import assert from 'node:assert/strict';
import {
  appendFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { parse as parseYaml } from 'yaml';
import { buildRepository } from '../../../deploy/package/apt-dnf-repository.ts';
import { fetchPackage } from '../../../deploy/package/fetch-npm-package.ts';
import { toPackageManagerVersion } from '../../../deploy/package/package-contents.ts';
import {
  extractReleaseNotes,
  packHelmChart,
  toAssetName,
} from '../../../deploy/package/release-files.ts';
import { REPOSITORY_TOOLS, writeRepository } from '../../support/package-repository.ts';
import { newReleaseKey } from '../../support/release-key.ts';
import { requireTool } from '../../support/requirements.ts';
import { run, runOk } from '../../support/shell.ts';
import { projectRoot } from '../../support/vectors.ts';

const { version } = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8'));

function folderOf(t: TestContext): string {
  const folder = mkdtempSync(join(tmpdir(), 'release-'));
  t.after(() => rmSync(folder, { recursive: true }));
  return folder;
}

test('the verification commands in the release notes accept signed files and reject modified ones', async (t) => {
  if (!REPOSITORY_TOOLS.every((tool) => requireTool(t, tool))) return;
  const out = folderOf(t);
  const chart = packHelmChart(projectRoot, out, version, 'REGISTRY/weave-net');
  assert.match(await runOk(['tar', '-tzf', chart]), /^weave-net\/Chart\.yaml$/m);
  const notes = extractReleaseNotes(
    readFileSync(join(projectRoot, 'CHANGELOG.md'), 'utf8'),
    version,
    { isSigned: true },
  );
  writeFileSync(join(out, 'release-notes.md'), notes);
  const key = newReleaseKey(t);
  buildRepository(out, version, readFileSync(key.file, 'utf8'));
  await runOk([key.script, out]);

  const commands = notes.split('## Verify the files')[1]?.match(/^ {4}.*/gm) ?? [];
  assert.ok(commands.length > 0);
  const verify = (): Promise<number | null> =>
    run(['sh', '-ec', `cd ${out}; ${commands.join('\n')}`]).then(({ code }) => code);
  assert.equal(await verify(), 0);
  const original = readFileSync(chart);
  appendFileSync(chart, 'x');
  assert.notEqual(await verify(), 0);
  writeFileSync(chart, original);
  assert.equal(await verify(), 0);
  appendFileSync(join(out, 'SHA256SUMS'), '\n');
  assert.notEqual(await verify(), 0);
});

test('an unsigned release says so before its list of changes, and still has checksums', async (t) => {
  if (!requireTool(t, 'gpg')) return;
  const notes = extractReleaseNotes('## 3.0.0\nChanges\n', '3.0.0', { isSigned: false });
  assert.match(notes, /^# 3\.0\.0\n\n\*\*This release is not signed.*\nChanges\n$/s);
  const out = folderOf(t);
  writeFileSync(join(out, 'file'), 'x');
  const key = newReleaseKey(t);
  rmSync(key.file);
  await runOk([key.script, out]);
  assert.deepEqual(readdirSync(out).sort(), ['SHA256SUMS', 'file']);
  const commands = notes.match(/^ {4}.*/gm)?.join('\n');
  assert.match(await runOk(['sh', '-ec', `cd ${out}; ${commands}`]), /^file: OK$/m);
});

test('a hostile build cannot make the signing step copy a file of its machine', async (t) => {
  if (!requireTool(t, 'gpg')) return;
  const { script } = newReleaseKey(t);
  const [tree, out] = [folderOf(t), folderOf(t)];
  writeFileSync(join(tree, 'secret'), 'the private key');
  mkdirSync(join(tree, 'repository/repodata'), { recursive: true });
  for (const name of ['Release', 'repodata/repomd.xml'])
    symlinkSync(join(tree, 'secret'), join(tree, 'repository', name));
  const archive = join(out, 'weave-net-1.0-repository.tar');
  await runOk(['tar', '-cf', archive, '--directory', tree, 'repository']);
  symlinkSync(join(tree, 'secret'), join(out, 'link'));
  assert.match((await run([script, out])).stderr, /^link is not a regular file/);
  rmSync(join(out, 'link'));
  await runOk([script, out]);
  assert.doesNotMatch(readFileSync(archive, 'latin1'), /the private key/);
});

test('a downloaded package is used only if it has the pinned hash', async (t) => {
  if (!requireTool(t, 'npm')) return;
  const [source, cache] = [folderOf(t), folderOf(t)];
  writeFileSync(join(source, 'package.json'), '{"name":"input","version":"1.0.0"}');
  // npm 12 prints an object by package name, and earlier versions a list.
  const packed = JSON.parse(await runOk(['npm', 'pack', source, '--dry-run', '--json']));
  const { integrity } = Object.values<{ integrity: string }>(packed)[0] ?? assert.fail();
  assert.ok(existsSync(join(fetchPackage(source, integrity, cache), 'package.json')));
  assert.throws(() => fetchPackage(source, 'sha512-other', cache), /has the hash .*, not sha512-o/);
  assert.equal(readdirSync(cache).length, 1);
});

test('every action is pinned to a commit, and only the signing job has a secret', () => {
  const folder = join(projectRoot, '.github/workflows');
  for (const name of readdirSync(folder)) {
    const text = readFileSync(join(folder, name), 'utf8');
    assert.doesNotMatch(text, /uses: (?!\.\/|\S+@[0-9a-f]{40} # v)/, name);
    for (const [id, job] of Object.entries(parseYaml(text).jobs)) {
      const steps = JSON.stringify(job);
      assert.equal(steps.includes('secrets'), id === 'sign', id);
      if (/secrets|:"write"/.test(steps)) assert.doesNotMatch(steps, /\b(npm|node|apt-get)\b/, id);
    }
  }
});

test('the published chart names the published image', async (t) => {
  const chart = packHelmChart(projectRoot, folderOf(t), version, 'REGISTRY/owner/name');
  const { image } = parseYaml(await runOk(['tar', '-xzOf', chart, 'weave-net/values.yaml']));
  assert.deepEqual([image.repository, image.tag], ['REGISTRY/owner/name', version]);
});

test("a release candidate's package is published under a name that GitHub keeps", () => {
  const name = `weave-net_${toPackageManagerVersion('3.0.0-rc.1')}_amd64.deb`;
  assert.equal(toAssetName(name), 'weave-net_3.0.0-rc.1_amd64.deb');
});

test('apt and dnf find the newest package for their architecture and reject tampered metadata', async (t) => {
  if (![...REPOSITORY_TOOLS, 'apt-get', 'dnf'].every((tool) => requireTool(t, tool))) return;
  const out = folderOf(t);
  const etc = folderOf(t);
  await writeRepository(t, out);
  // Configure apt as install.sh does, but in a temporary directory.
  const installer = readFileSync(join(out, 'install.sh'), 'utf8');
  const [, armoured = ''] = /<< 'END'\n(.*?)END\n/s.exec(installer) ?? [];
  writeFileSync(join(etc, 'key.asc'), armoured);
  writeFileSync(join(etc, 'list'), `deb [signed-by=${etc}/key.asc] file:${out} ./\n`);
  for (const folder of ['lists/partial', 'cache/partial']) {
    mkdirSync(join(etc, folder), { recursive: true });
  }
  const settings = {
    'Dir::Etc::sourcelist': `${etc}/list`,
    'Dir::Etc::sourceparts': '-',
    'Dir::State::lists': `${etc}/lists`,
    'Dir::Cache': `${etc}/cache`,
    'APT::Architecture': 'arm64',
    'APT::Sandbox::User': 'root',
  };
  const options = Object.entries(settings).map((pair) => `--option=${pair.join('=')}`);
  const update = () => run(['apt-get', ...options, '--error-on=any', 'update']);
  const updated = await update();
  assert.equal(updated.code, 0, updated.stderr);
  const policy = await runOk(['apt-cache', ...options, 'policy', 'weave-net']);
  assert.match(policy, /Candidate: 1\.0\n/);

  const repository = `weave-net,file://${out}`;
  const query = () =>
    run([
      ...[
        'dnf',
        '--quiet',
        '--assumeyes',
        '--setopt=reposdir=/none',
        `--setopt=cachedir=${etc}/dnf`,
      ],
      ...[`--repofrompath=${repository}`, '--setopt=weave-net.repo_gpgcheck=1'],
      ...[`--setopt=weave-net.gpgkey=file://${etc}/key.asc`, '--forcearch=aarch64', '--refresh'],
      ...['repoquery', '--latest-limit=1', 'weave-net'],
    ]);
  const found = await query();
  assert.match(found.stdout, /^weave-net-0:1\.0-1\.aarch64$/m, found.stderr);

  appendFileSync(join(out, 'Packages'), '\n');
  writeFileSync(
    join(out, 'InRelease'),
    readFileSync(join(out, 'InRelease'), 'utf8').replace('Net', 'Bet'),
  );
  assert.notEqual((await update()).code, 0);
  appendFileSync(join(out, 'repodata/repomd.xml'), '\n');
  assert.doesNotMatch((await query()).stdout, /weave-net/);
});

test('a release fails without release notes or without the private signing key', async (t) => {
  assert.throws(
    () => extractReleaseNotes('# Changelog\n## 3.0.0\n', '3.0.0-rc.1', { isSigned: true }),
    /no section "## 3\.0\.0-rc\.1"/,
  );
  if (!requireTool(t, 'gpg')) return;
  const { script } = newReleaseKey(t);
  const out = folderOf(t);
  writeFileSync(join(out, 'file'), 'x');
  const { code, stderr } = await run([script, out], { env: { GNUPGHOME: folderOf(t) } });
  assert.match(stderr, /no private key/);
  assert.deepEqual([code, readdirSync(out)], [1, ['file']]);
});
