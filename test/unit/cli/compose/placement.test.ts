/** Tests which placements `weave compose` accepts. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import {
  choosePlacement,
  findSplitContainers,
  findSplitStorage,
  parsePlacement,
} from '../../../../cli/compose/placement.ts';
import { type ComposeService, listSpellings } from '../../../../cli/compose/project.ts';
import { fake } from '../../../support/context.ts';

const VOLUMES = {
  nas: { driver_opts: { type: 'nfs4' } },
  one: { name: 'uploads' },
  two: { name: 'uploads' },
  bound: { driver_opts: { type: 'none', o: 'rw,bind', device: '/srv/files' } },
};
const toRealPath = (path: string): string => path.replace(/^\/link/, '/srv');
const mount = (source: string, mode = 'rw'): ComposeService => ({
  volumes: [{ type: source.startsWith('/') ? 'bind' : 'volume', source, read_only: mode === 'ro' }],
});

function check(words: string, a: ComposeService, b: ComposeService): string {
  const project = { services: { a, b }, volumes: VOLUMES, toRealPath };
  const placement = parsePlacement(words.split(' '), project, 'home');
  return [
    ...findSplitContainers(placement, project),
    ...findSplitStorage(placement, project),
  ].join();
}

test('services that share data or a namespace must share a host', () => {
  const pairs: [ComposeService, ComposeService][] = [
    [mount('html'), mount('html', 'ro')],
    [mount('html', 'ro'), mount('html', 'ro')],
    [mount('/srv/files'), mount('/srv/files/', 'ro')],
    [mount('/srv/files/new'), mount('/srv/files', 'ro')],
    [mount('/srv/files'), mount('/srv/files/new', 'ro')],
    [mount('one'), mount('two')],
    [mount('one'), mount('/var/lib/docker/volumes/uploads/_data/new', 'ro')],
    [mount('bound'), mount('/srv/files', 'ro')],
    [mount('/link/files'), mount('/srv/files', 'ro')],
    [{ volumes_from: ['b:ro'] }, {}],
    [{ network_mode: 'service:b' }, {}],
    [{ ipc: 'service:b' }, {}],
    [{ links: ['b:sql'] }, {}],
  ];
  for (const [a, b] of pairs) {
    assert.match(check('home=a cloud=b', a, b), /^a(,| and) b belong on/, JSON.stringify(a));
    assert.equal(check('home=a,b cloud=', a, b), '');
  }
});

test("services may be apart if they share only configuration, a host's own files or a file server", () => {
  const pairs: [ComposeService, ComposeService][] = [
    [mount('/srv/app.conf', 'ro'), mount('/srv/app.conf', 'ro')],
    [mount('/srv/a'), mount('/srv/ab')],
    [mount('/etc/localtime'), mount('/etc/localtime')],
    [mount('/var/run/docker.sock'), mount('/var/run/docker.sock')],
    [mount('/', 'ro'), mount('/srv/a')],
    [mount('nas'), mount('nas')],
    [{ links: ['b', 'b:b'] }, {}],
  ];
  for (const [a, b] of pairs) assert.equal(check('home=a cloud=b', a, b), '', JSON.stringify(a));
});

test('a service with data runs on several hosts only if it is labelled as replicated', () => {
  assert.match(check('home=a,b cloud=a', mount('data'), {}), /^a belongs on one host/);
  const anonymous = { volumes: [{ type: 'volume', target: '/data' }] };
  assert.match(check('home=a,b cloud=a', anonymous, anonymous), /^a belongs on one host/);
  const labels = { 'works.weave.replicated': '' };
  assert.equal(check('home=a,b cloud=a', { ...mount('data'), labels }, {}), '');
});

test('a placement must name this host, every service, and nothing else', () => {
  assert.throws(() => check('home=a', {}, {}), /no host runs b/);
  assert.throws(() => check('hmoe=a cloud=b', {}, {}), /leaves out this host; add home=/);
  for (const word of ['home=a,c', '../x=a', '$X=a'])
    assert.throws(() => check(`${word} cloud=b`, {}, {}), /cannot use the placement/);
});

test("a host applies the network's placement, and only an admin changes it", () => {
  const places = [
    { host: 'home', services: ['a'] },
    { host: 'cloud', services: ['b'] },
  ];
  const choose = (role: 'admin' | 'worker', given: string[], services: string[] = ['a', 'b']) =>
    choosePlacement(
      given,
      fake({
        label: 'shop',
        services: Object.fromEntries(services.map((name) => [name, {}])),
        recorded: fake({ placement: ['home=a,b'] }),
      }),
      fake({
        nickname: 'home',
        members: fake({ role, hosts: places.map(({ host }) => fake({ nickname: host })) }),
        placements: [{ project: 'shop', places, isSigned: true, running: [] }],
      }),
    );
  const typed = choose('admin', ['Home=a', 'CLOUD=b']).placement;
  assert.deepEqual([...(typed?.keys() ?? [])], ['home', 'cloud']);
  for (const role of ['admin', 'worker'] as const) {
    const { placement, needsSigning, notes } = choose(role, []);
    assert.deepEqual([placement?.get('home'), needsSigning, notes], [['a'], false, []]);
    assert.throws(() => choose(role, [], ['a', 'b', 'c']), /no host runs c.*home=a cloud=b/);
    assert.match(`${choose(role, [], ['a']).notes}`, /has b, but this copy .* does not/);
  }
  assert.equal(choose('admin', ['home=a,b']).needsSigning, true);
  assert.deepEqual(choose('worker', ['cloud=b', 'home=a']).notes, []);
  assert.throws(() => choose('worker', ['home=a,b']), /does not place b on this host/);
  assert.match(`${choose('worker', ['home=', 'cloud=a,b']).notes}`, /To record it/);
});

test("a container that was started through a link to the project counts as the project's", (t) => {
  const root = realpathSync(mkdtempSync(join(tmpdir(), 'weave-compose-')));
  t.after(() => rmSync(root, { recursive: true }));
  mkdirSync(join(root, 'shop'));
  symlinkSync('shop', join(root, 'link'));
  const fileIn = (directory: string): string => join(root, directory, 'compose.yaml');
  const containers = [{ files: [fileIn('link'), join(root, 'shop/.env'), fileIn('other')] }];
  assert.deepEqual(listSpellings(fileIn('shop'), containers), [fileIn('shop'), fileIn('link')]);
});
