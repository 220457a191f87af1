/** Tests how the Docker API proxy rewrites container creation requests. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  type ContainerRewriteOptions,
  type JsonObject,
  normalizeFieldNames,
  rewriteContainerCreate,
  shouldAttach,
} from '../../../docker/container-rewrite.js';

const RULES: ContainerRewriteOptions = {
  waitMountSource: '/state',
  dns: {
    address: '172.17.0.1',
    domain: 'weave.local',
    naming: { label: null, match: '(.*)', replacement: '$1' },
  },
};
const IMAGE = { Entrypoint: ['entry'], Cmd: ['default'] };
const BIND = '/state:/w:ro,z';

const plan = (body: JsonObject, name = '', rules = RULES) =>
  rewriteContainerCreate(normalizeFieldNames(body), name, IMAGE, rules);

test('the Docker proxy adds the wait program, hostname and DNS settings, and keeps all other fields', () => {
  const rewritten = plan({ Image: 'alpine', HostConfig: { Binds: ['/a:/b'] } }, 'web');
  assert.deepEqual(rewritten, {
    Image: 'alpine',
    Entrypoint: ['/w/w', 'entry'],
    Cmd: ['default'],
    Hostname: 'web',
    Domainname: 'weave.local',
    HostConfig: { Binds: ['/a:/b', BIND], Dns: ['172.17.0.1'], DnsSearch: ['weave.local'] },
  });
  assert.deepEqual(plan(rewritten, 'web'), rewritten);
  const { DnsSearch } = plan({ Hostname: 'db.shop.weave.local' })['HostConfig'] as JsonObject;
  assert.deepEqual(DnsSearch, ['.']);
  const own = plan({ Hostname: 'own', HostConfig: { Dns: ['1.1.1.1'], DnsSearch: ['a'] } }, 'web');
  assert.equal(own['Hostname'], 'own');
  assert.deepEqual(own['HostConfig'], {
    Binds: [BIND],
    Dns: ['1.1.1.1', '172.17.0.1'],
    DnsSearch: ['a'],
  });
  assert.equal(plan({}, 'x'.repeat(60))['Hostname'], undefined);
  assert.deepEqual(plan({}, 'web', { ...RULES, dns: null })['HostConfig'], { Binds: [BIND] });
  assert.throws(() => plan({ HostConfig: { Binds: ['/src:/w'] } }), /choose another path/);
});

test("the Docker proxy combines the request's command with the image's as the engine does", () => {
  const cases: [JsonObject, string][] = [
    [{ Cmd: ['a'] }, '/w/w entry a'],
    [{ cmd: 'a' }, '/w/w entry a'],
    [{ Entrypoint: 'other' }, '/w/w other'],
    [{ Entrypoint: [] }, '/w/w default'],
    [{ Entrypoint: [''], Cmd: ['a'] }, '/w/w a'],
  ];
  for (const [body, expected] of cases) {
    const { Entrypoint, Cmd } = plan(body);
    assert.equal([Entrypoint, Cmd].flat().join(' '), expected);
  }
});

test('the Docker proxy derives the hostname from a label or the container name using the configured pattern', () => {
  const naming = { label: 'app', match: '^aws-(\\d+)-(.*)$', replacement: `\${2}-$1` };
  const rules = { ...RULES, dns: { address: '1.2.3.4', domain: 'weave.local', naming } };
  const hostname = (body: JsonObject, name: string) => plan(body, name, rules)['Hostname'];
  assert.equal(hostname({}, 'aws-12-shop'), 'shop-12');
  assert.equal(hostname({ Labels: { app: 'aws-7-till' } }, 'other'), 'till-7');
  assert.equal(hostname({ Labels: { app: '' } }, 'other'), 'other');
});

test('WEAVE_CIDR and the network mode decide whether the Docker proxy attaches a container', () => {
  const modes = ['default', 'none', 'host', 'container:a', 'shop'];
  const attached = modes.filter((NetworkMode) =>
    shouldAttach({ HostConfig: { NetworkMode } }, true),
  );
  assert.deepEqual(attached, ['default', 'none']);
  assert.equal(shouldAttach({ Env: null }, false), false);
  assert.equal(shouldAttach({ Env: ['WEAVE_CIDR='] }, false), true);
  assert.equal(shouldAttach({ Env: ['WEAVE_CIDR=none'] }, true), false);
  assert.throws(() => shouldAttach({ Env: ['WEAVE_CIDR=10.2.1.5'] }, true), /invalid CIDR address/);
});

test('the Docker proxy matches field names as Go does, and rejects two spellings of one field', () => {
  const { HostConfig } = plan({ domainname: 'shop', hoſtconfig: { binds: ['/a:/b'] } });
  assert.deepEqual(HostConfig, { Binds: ['/a:/b', BIND], Dns: ['172.17.0.1'], DnsSearch: ['.'] });
  const twice = { HostConfig: { ReadonlyRootfs: true }, hostconfig: {} };
  assert.throws(() => plan(twice), /HostConfig is given twice/);
});

test("the Docker proxy puts a Compose container's hostname and short names in its project", () => {
  const Labels = {
    'com.docker.compose.project': 'shop',
    'com.docker.compose.service': 'db',
    'com.docker.compose.container-number': '1',
  };
  const { Hostname, Domainname, HostConfig } = plan({ Labels }, 'db');
  assert.deepEqual([Hostname, Domainname], ['db', 'shop.weave.local']);
  assert.deepEqual((HostConfig as JsonObject)['DnsSearch'], ['shop.weave.local', 'weave.local']);
});
