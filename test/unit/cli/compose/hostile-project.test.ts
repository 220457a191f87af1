/**
 * Runs `weave compose` in the projects of a hostile author. Docker Compose is real, and the Docker
 * engine is a script that has no containers, and lists networks from the file `networks`.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { splitOverride } from '../../../../cli/compose/override.ts';
import { sh } from '../../../../lib/core/shell.ts';
import { installFromCondaForge } from '../../../support/conda-forge.ts';
import { requireRoot } from '../../../support/requirements.ts';
import { run, runOk } from '../../../support/shell.ts';
import { projectRoot } from '../../../support/vectors.ts';

const PLAIN = 'services: { app: { image: box } }';
/** An override that has a second name cannot be extended. */
const OWN_OVERRIDE =
  'echo "services: { app: {} }" >compose.override.yaml; ln compose.override.yaml ..';
const withNetwork = (key: string, settings: object): string =>
  JSON.stringify({
    services: { app: { image: 'box', networks: [key] } },
    networks: { [key]: settings },
  });

/** Calls the command with a router that reports a running plugin. */
const PROGRAM = `
const { compose } = await import(process.argv[1] + '/compose/command.ts');
const { dispatchCommand } = await import(process.argv[1] + '/command-line-parser.ts');
const print = (text) => console.log(text);
const context = { router: { report: () => ({ plugin: {}, nickname: 'home' }) }, stdout: print, printNote: print };
await dispatchCommand([compose], ['compose'], () => context).catch(({ message }) => print(message));`;

/**
 * Runs the command in a new project, after `setUp` has run there. Asserts that nothing changed in
 * the neighbouring directory `outside`, which holds the files `victim` and `compose.yaml`.
 */
async function attack(t: TestContext, yaml: string, setUp = ':') {
  const [bin] = installFromCondaForge('compose-5', ['docker-compose=5']);
  assert.ok(bin, 'needs micromamba, to install Docker Compose');
  const root = mkdtempSync(join(tmpdir(), 'weave-compose-'));
  t.after(() => rmSync(root, { recursive: true }));
  const script = sh`cd ${root}; mkdir bin outside project; cat >project/compose.yaml
    echo 'case $* in network*) cat ../networks;; esac' >bin/docker
    echo '[ "$1" = compose ] || exit 0; shift; exec docker-compose "$@"' >>bin/docker
    touch networks
    echo 'touch ../outside/git-ran' >bin/git; sed -i '1i#!/bin/sh' bin/*; chmod +x bin/*
    echo A=1 >outside/victim; cp project/compose.yaml outside; cd project; `;
  await runOk(['sh', '-ec', script + setUp], { input: yaml });
  const project = join(root, 'project');
  const node = [process.execPath, '--input-type=module', '-e', PROGRAM];
  const { stdout, stderr } = await run(['env', '-C', project, ...node, `${projectRoot}/cli`], {
    env: { PATH: `${root}/bin:${bin}:${process.env['PATH']}`, XDG_CACHE_HOME: `${root}/cache` },
  });
  assert.equal(stderr, '');
  assert.deepEqual(readdirSync(join(root, 'outside')), ['compose.yaml', 'victim']);
  assert.equal(readFileSync(join(root, 'outside/victim'), 'utf8'), 'A=1\n');
  return { output: stdout.trim(), pathOf: (name: string) => join(project, name) };
}

test('nothing outside the project is written', async (t) => {
  const cases: [setUp: string, expected: RegExp][] = [
    ['ln -s ../outside/new compose.override.yaml', /Wrote compose.weave.yaml, and set/],
    [`${OWN_OVERRIDE}; ln -s ../outside/new compose.weave.yaml`, /is a link/],
    [`${OWN_OVERRIDE}; mkfifo compose.weave.yaml`, /is a link/],
    [`${OWN_OVERRIDE}; ln -s ../outside/new .env`, /Always include it/],
    [`${OWN_OVERRIDE}; ln ../outside/victim .env`, /Always include it/],
    ['ln -s ../outside sub; echo COMPOSE_FILE=sub/compose.yaml >.env', /Wrote compose.weave.yaml/],
  ];
  for (const [setUp, expected] of cases)
    await t.test(setUp, async () => assert.match((await attack(t, PLAIN, setUp)).output, expected));
});

test("a section follows the user's own override, however that was saved", async (t) => {
  const own = 'services: { app: { init: true } }';
  for (const saved of [
    own,
    `${own}\\r\\n`,
    `\\357\\273\\277# \\303\\251\\n${own}\\n`,
    '# empty\\n',
  ]) {
    const { output, pathOf } = await attack(
      t,
      PLAIN,
      `printf '${saved}' | tee before >compose.override.yaml`,
    );
    assert.match(output, /Added a section to compose.override.yaml/);
    const [before, after] = ['before', 'compose.override.yaml'].map((name) =>
      readFileSync(pathOf(name), 'latin1'),
    );
    assert.equal(after?.slice(0, before?.length), before);
    assert.match(
      splitOverride(pathOf('compose.override.yaml')).ours,
      /"default": . driver: weavemesh/,
    );
  }
});

test('an override is still ours after an editor saved it', async (t) => {
  const first = await attack(t, PLAIN);
  const written = readFileSync(first.pathOf('compose.override.yaml'), 'utf8');
  assert.match(written, /^# Written.*\n# Checksum: \w+\n$/s);
  assert.doesNotMatch(written, /---/);
  const saved = `\ufeff${written.replaceAll('\n', '\r\n')}`;
  const second = await attack(t, PLAIN, `cat >compose.override.yaml <<'E'\n${saved}E`);
  for (const { output } of [first, second]) assert.match(output, /Wrote compose.override.yaml/);
});

test('COMPOSE_FILE is read as Compose reads it', async (t) => {
  const env = `A=compose\n  # a note\nexport COMPOSE_FILE=$\{A}.yaml # another\n`;
  const { pathOf } = await attack(t, PLAIN, `cat >.env <<'E'\n${env}E`);
  assert.match(
    readFileSync(pathOf('.env'), 'utf8'),
    /\nCOMPOSE_FILE="compose.yaml:compose.weave.yaml"\n$/,
  );
});

test('a name that means something to YAML, a shell or docker is refused', async (t) => {
  for (const yaml of [
    withNetwork('a"\ntouch owned\n"b', { name: 'front' }),
    withNetwork('proxy', { external: true, name: 'proxy;touch owned' }),
    withNetwork('proxy', { external: true, name: '--config-only' }),
    'services: { --build: { image: box } }',
  ]) {
    const { output, pathOf } = await attack(t, yaml);
    assert.match(output, /^cannot use the name .*$/);
    assert.ok(!existsSync(pathOf('compose.override.yaml')));
  }
});

test("a project's values cannot imitate advice", async (t) => {
  const driver = '\nNext, run this:\n  touch owned\u001b[8m';
  const { output } = await attack(t, withNetwork('a', { driver }));
  assert.match(output, /^Network a stays .* driver, [\w%:]+\.\nNo network can move\.$/);
});

test("a file's name adds nothing to .env, and is one word in the advice", async (t) => {
  const name = 'a";touch owned;"$B.yaml';
  const env = `COMPOSE_FILE='${name}'`;
  const { output, pathOf } = await attack(t, PLAIN, sh`mv compose.yaml ${name}; echo ${env} >.env`);
  assert.equal(readFileSync(pathOf('.env'), 'utf8'), `${env}\n`);
  const advice = /^ {2}(docker .*)/m.exec(output)?.[1];
  const words = await runOk(['sh', '-c', `docker() { printf '%s\\n' "$@"; }; ${advice}`]);
  assert.ok(words.split('\n').includes(name), words);
});

test('a remote include is not fetched, even if .env allows it', async (t) => {
  const yaml = `include: ['https://example.invalid/a.git#main']\n${PLAIN}`;
  const { output } = await attack(t, yaml, 'echo COMPOSE_EXPERIMENTAL_GIT_REMOTE=true >.env');
  assert.match(output, /disabled by/);
});

test('Compose cannot fill the memory from an endless file', async (t) => {
  const { output } = await attack(t, `include: [/dev/zero]\n${PLAIN}`);
  assert.match(output, /^docker compose failed: .*(out of|allocate) memory/);
});

test("new files belong to the project's owner", async (t) => {
  if (!requireRoot(t)) return;
  const { pathOf } = await attack(t, PLAIN, `${OWN_OVERRIDE}; chown 1234 .`);
  for (const name of ['compose.weave.yaml', '.env']) assert.equal(statSync(pathOf(name)).uid, 1234);
});

test('a .env that leads out of the project is not read', async (t) => {
  const yaml = withNetwork('a', { name: `n-$\{A}` });
  const { output } = await attack(t, yaml, 'ln -s ../outside/victim .env');
  assert.match(output, /^\.env is a link to a file outside the project/);
});

test('an error that the project wrote is shown as a quotation', async (t) => {
  const { output } = await attack(t, `services: { app: { image: '$\{X:?a". Run evil}' } }`);
  assert.match(output, /may come from the project, was "[^"]*a\\". Run evil"$/);
});

test("the advice deletes only the project's own network", async (t) => {
  const advise = async (owner: string, external = false) => {
    const setUp = `echo '["idle","1","bridge","false","${owner}",""]' >../networks`;
    return (await attack(t, withNetwork('a', { name: 'idle', external }), setUp)).output;
  };
  assert.match(await advise('project'), /docker network rm idle/);
  assert.match(await advise(''), /did not create idle.*\nNo network can move\.$/);
  assert.match(await advise('bank', true), /the project bank; move that first\.\nNo network/);
});
