/** Tests how the Docker API proxy rewrites container creation requests. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCidr } from '../../../core/ip.js';
import { parseLosslessJson, stringifyLosslessJson } from '../../../docker/lossless-json.js';
import {
  type ContainerRewriteOptions,
  getContainerFqdn,
  type JsonObject,
  planContainerCreate,
} from '../../../docker/proxy-rules.js';

const RULES: ContainerRewriteOptions = {
  isDefault: true,
  defaultSubnet: parseCidr('10.32.0.0/12'),
  dns: {
    address: '172.17.0.1',
    domain: 'weave.local',
    naming: { label: null, match: /(.*)/g, replacement: '$1' },
  },
};
const DEFAULT = { network: 'weave', subnet: null, address: null };

const plan = (body: JsonObject, name = '', rules = RULES) => planContainerCreate(body, name, rules);
const withCidr = (value: string, mode = 'default') =>
  plan({ Env: ['A=1', `WEAVE_CIDR=${value}`], HostConfig: { NetworkMode: mode } });

test('the Docker proxy adds the hostname, domain and DNS server to a container create request and keeps all other fields', () => {
  const body = { Image: 'alpine', Env: ['X=1'], HostConfig: { Binds: ['/a:/b'] } };
  assert.deepEqual(plan(body, 'web'), {
    body: {
      Image: 'alpine',
      Env: ['X=1'],
      Hostname: 'web',
      Domainname: 'weave.local',
      HostConfig: { Binds: ['/a:/b'], Dns: ['172.17.0.1'], DnsSearch: ['.'] },
    },
    connections: [DEFAULT],
    later: [],
  });
  const own = { Hostname: 'own', HostConfig: { Dns: ['1.1.1.1'], DnsSearch: ['a'] } };
  assert.deepEqual(plan(own, 'web')?.body, {
    Hostname: 'own',
    HostConfig: { Dns: ['1.1.1.1', '172.17.0.1'], DnsSearch: ['a'] },
  });
  assert.deepEqual(plan({})?.body, {
    HostConfig: { Dns: ['172.17.0.1'], DnsSearch: ['weave.local'] },
  });
  const long = 'x'.repeat(60);
  assert.equal(plan({}, long)?.body['Hostname'], undefined);
  assert.deepEqual(plan(body, 'web', { ...RULES, dns: null })?.body, body);
});

test('the Docker proxy derives the hostname from a label or the container name using the configured pattern', () => {
  const naming = { label: 'app', match: /^aws-(\d+)-(.*)$/g, replacement: `\${2}-$1` };
  const rules = { ...RULES, dns: { address: '1.2.3.4', domain: 'weave.local', naming } };
  const hostname = (body: JsonObject, name: string) => plan(body, name, rules)?.body['Hostname'];
  assert.equal(hostname({}, 'aws-12-shop'), 'shop-12');
  assert.equal(hostname({ Labels: { app: 'aws-7-till' } }, 'other'), 'till-7');
  assert.equal(hostname({ Labels: { app: '' } }, 'other'), 'other');
});

test("WEAVE_CIDR selects a container's networks and addresses", () => {
  assert.deepEqual(withCidr('')?.connections, [DEFAULT]);
  assert.equal(withCidr('none'), null);
  assert.deepEqual(withCidr('net:default 10.2.1.5/24 net:10.2.2.0/24')?.connections, [
    DEFAULT,
    { network: 'weave-10.2.1.0-24', subnet: '10.2.1.0/24', address: '10.2.1.5' },
    { network: 'weave-10.2.2.0-24', subnet: '10.2.2.0/24', address: null },
  ]);
  assert.deepEqual(withCidr('ip:10.32.0.9/12')?.connections, [
    { ...DEFAULT, address: '10.32.0.9' },
  ]);
  // Docker connects a container to each network only once, and never in network mode "none", so
  // these addresses are attached later.
  assert.deepEqual(withCidr('net:default net:10.32.4.0/24')?.later, ['net:10.32.4.0/24']);
  assert.deepEqual(withCidr('10.2.1.5/24 10.2.1.6/24')?.later, ['10.2.1.6/24']);
  assert.deepEqual(withCidr('10.2.1.5/32')?.later, ['10.2.1.5/32']);
  const isolated = withCidr('', 'none');
  assert.deepEqual([isolated?.connections, isolated?.later], [[], ['net:10.32.0.0/12']]);
  assert.throws(() => withCidr('10.2.1.5'), /invalid CIDR address: 10\.2\.1\.5/);
});

test('the Docker proxy does not modify a container that uses another network mode or lacks a required WEAVE_CIDR', () => {
  for (const mode of ['host', 'container:a', 'shop']) assert.equal(withCidr('', mode), null, mode);
  const rules = { ...RULES, isDefault: false };
  assert.equal(plan({ Env: null }, 'a', rules), null);
  assert.notEqual(plan({ Env: ['WEAVE_CIDR='] }, 'a', rules), null);
});

test('the Docker proxy adds no /etc/hosts entry for a hostname that is already in ExtraHosts', () => {
  const [Hostname, Domainname] = ['web', 'weave.local'];
  const withHosts = (...ExtraHosts: string[]) =>
    getContainerFqdn({ Hostname, Domainname, HostConfig: { ExtraHosts } }, 'f'.repeat(64));
  assert.equal(withHosts('web2:10.1.1.1', 'db:10.1.1.2'), 'web.weave.local');
  assert.equal(withHosts('web:10.1.1.1'), null);
  assert.equal(withHosts('web.weave.local=10.1.1.1'), null);
  assert.equal(getContainerFqdn({ Hostname: '' }, 'f'.repeat(64)), 'f'.repeat(12));
});

test('the Docker proxy preserves 64-bit integers when it parses and serialises JSON', () => {
  const text = '{"a":9223372036854771712,"b":"9223372036854771712","c":[-1234567890123456789,1.5]}';
  assert.equal(stringifyLosslessJson(parseLosslessJson(text)), text);
  const tricky = '{"a":"\\\\\\"9223372036854771712","b":"\\u0000"}';
  assert.equal(stringifyLosslessJson(parseLosslessJson(tricky)), tricky);
});
