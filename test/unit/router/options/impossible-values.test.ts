/**
 * Tests every router option with values that are well-formed but unusable. Each value must be
 * rejected before startup, whatever its source, with an error that quotes the value and says what
 * is expected.
 *
 * A new option fails this test until it has values here.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { MANIFEST_ENV_VARIABLES_BY_OPTION } from '../../../../features/kubernetes/options.ts';
import type { FileReader } from '../../../../router/options/load-password.ts';
import { type OptionName, optionSpecs } from '../../../../router/options/option-table.ts';
import { parseStartupAction } from '../../../../router/options/router-config.ts';

const LONG_PATH = `/${'x'.repeat(5000)}`;
const LONG_SOCKET = `/run/${'x'.repeat(120)}`;
const MISSING = '/no/such/file';
const LISTEN = ['224.0.0.1:80', '10.0.0.300:80', ':65536', 'host', LONG_SOCKET];

/**
 * Unusable values for each option, or null if the option accepts any string. Boolean flags have no
 * entry.
 */
const IMPOSSIBLE: Partial<Record<OptionName, readonly string[] | null>> = {
  config: [MISSING],
  host: ['224.0.0.1', 'ff02::1', '255.255.255.255', '10.0.0.1,10.0.0.2', 'host1', 'fe80::1'],
  port: ['0', '65535', '70000'],
  name: ['00:00:00:00:00:00', 'ff:ff:ff:ff:ff:ff', '01:00:5e:00:00:01'],
  nickname: ['a\nb', 'x'.repeat(256)],
  discovery: ['broadcast'],
  eager: ['-1', '100001'],
  'conn-limit': ['-1', '100001'],
  'password-file': [MISSING],
  password: null,
  'min-protocol-version': ['0', '4'],
  'max-protocol-version': ['0', '4'],
  cipher: ['aes-128-cbc'],
  'trusted-subnets': ['224.0.0.0/8', 'ff00::/8', '10.0.0.0/33'],
  'port-security': ['on'],
  'pod-sources': ['vpn=10.8.0.0/24', 'net/vpn', 'net/vpn=224.0.0.0/4', 'net/v"pn=10.8.0.0/24'],
  'force-tcp': ['192.0.2.7', '2001:db8::7', 'host1:6783', 'two hosts', '*'],
  'npc-metrics-addr': LISTEN,
  'weave-bridge': ['lo', 'home'],
  mtu: ['100', '65536'],
  socket: ['weave.sock', LONG_SOCKET],
  'http-addr': LISTEN,
  'http-changes': ['nobody'],
  'status-addr': LISTEN,
  'metrics-addr': LISTEN,
  'metrics-allow': ['224.0.0.0/4', 'prometheus', '10.0.0.0/33'],
  'log-level': ['trace'],
  'log-format': ['xml'],
  'db-prefix': [LONG_PATH],
  'host-root': ['host', LONG_PATH],
  'proc-path': [LONG_PATH],
  lanes: ['4', '-1'],
  disable: ['everything'],
  'ipalloc-range': [
    ...['224.0.0.0/8', '127.0.0.0/8', '0.0.0.0/8', '240.0.0.0/4', '0.0.0.0/0'],
    ...['10.32.0.0/31', '10.32.0.1/12', 'fd00::/64'],
  ],
  'ipalloc-range6': ['ff00::/64', 'fe80::/64', '::1/128', '10.32.0.0/12', 'fd00::/112'],
  'ipalloc-default-subnet': ['10.99.0.0/16', '224.0.0.0/8'],
  'ipalloc-init': ['consensus=-1', 'seed=host1', 'observer=3', 'dictator'],
  'ipalloc-reclaim-after': ['10s', '400d', '-5m'],
  'dns-domain': [
    ...['weave..local', 'weave local.', 'x'.repeat(64), 'localhost', 'in-addr.arpa', 'arpa'],
    ...['com', 'ORG.', 'de', 'io', 'dev', 'co.uk', 'com.au', 'xn--p1ai'],
  ],
  'dns-listen-address': ['224.0.0.1:53', '10.0.0.1:0', '10.0.0.1:65536', '10.0.0.300:53'],
  'dns-ttl': ['-1', '86401'],
  'dns-allow': ['224.0.0.0/4', 'ff00::/8', '10.0.0.0/33'],
  'resolv-conf': ['resolv.conf', LONG_PATH],
  'dns-fallback-timeout': ['0s', '2h', '-1s'],
  'hostname-from-label': null,
  'hostname-match': ['('],
  'hostname-replacement': null,
  'docker-api': ['tcp://10.0.0.1:2375', `unix://${LONG_SOCKET}`],
  'docker-bridge': ['lo', 'name-of-a-bridge'],
  'plugin-mesh-socket': ['weave.sock', LONG_SOCKET],
  'plugin-socket': ['weave.sock', LONG_SOCKET],
};

function refusal(argv: string[], env: Record<string, string> = {}, yaml: string | null = null) {
  const readFile: FileReader = (path) =>
    yaml !== null && path === '/etc/weave/weave.yaml'
      ? { ok: true, text: yaml, mode: 0o600 }
      : { ok: false, isMissing: true, text: `${path} does not exist` };
  const request = parseStartupAction({ argv, env, readFile, hostName: 'host1', version: '3' });
  assert.ok(request.kind === 'exit', `accepted: ${argv.join(' ')} ${JSON.stringify(env)} ${yaml}`);
  assert.equal(request.code, 2);
  return request.stderr;
}

test('every router option rejects unusable values from the command line, environment and config file', () => {
  const problems: string[] = [];
  const check = (name: string, value: string, ask: () => string): void => {
    try {
      const text = ask();
      // Errors truncate long values and omit control characters, so compare only a prefix.
      const shown = value.replace(/\n.*/, '').slice(0, 40);
      const says = text.includes(shown) && text.length > name.length + shown.length + 10;
      if (!says) problems.push(`${name}=${shown}: ${text}`);
    } catch (error) {
      problems.push((error as Error).message.slice(0, 150));
    }
  };
  for (const [name, spec] of Object.entries(optionSpecs)) {
    if (spec.switch) continue;
    const values = IMPOSSIBLE[name as OptionName];
    if (values === undefined) problems.push(`--${name} has no impossible values in this test`);
    for (const value of values ?? []) {
      const given = [`--${name}=${value}`];
      check(name, value, () => refusal(given));
      const { env } = spec as { env?: string };
      if (env !== undefined) check(env, value, () => refusal([], { [env]: value }));
      if (name === 'config') continue;
      const yaml = `${name}: ${JSON.stringify(value)}`;
      check(`${name} in the file`, value, () => refusal([], {}, yaml));
    }
  }
  for (const [name, [variable]] of Object.entries(MANIFEST_ENV_VARIABLES_BY_OPTION)) {
    if (optionSpecs[name as OptionName].switch) continue;
    for (const value of IMPOSSIBLE[name as OptionName] ?? []) {
      const env = { HOSTNAME: 'node-1', [variable]: value };
      check(variable, value, () => refusal(['--kubernetes'], env));
    }
  }
  for (const value of ['224.0.0.1/4', '10.32.0.0/12', '10.32.0.1']) {
    const env = { HOSTNAME: 'node-1', WEAVE_EXPOSE_IP: value };
    check('WEAVE_EXPOSE_IP', value, () => refusal(['--kubernetes'], env));
  }
  assert.deepEqual(problems, []);
});

test('rejects two options that use the same port or socket', () => {
  const ports = [
    'dns-listen-address',
    'http-addr',
    'status-addr',
    'metrics-addr',
    'npc-metrics-addr',
  ];
  const sockets = ['socket', 'plugin-mesh-socket', 'plugin-socket', 'status-addr'];
  const groups = [
    ['--port=7000', ...ports.map((name) => `--${name}=127.0.0.1:7000`)],
    sockets.map((name) => `--${name}=/run/x.sock`),
  ];
  for (const words of groups) {
    for (const [index, word] of words.entries()) {
      for (const other of words.slice(index + 1)) {
        assert.match(refusal(['--expect-npc', word, other]), /(7000|x\.sock) is also used by --/);
      }
    }
  }
  assert.match(refusal(['--port=6784']), /^--port: port 6784 is also used by --http-addr/);
});
