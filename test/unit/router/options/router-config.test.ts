/**
 * Tests loading router options from every source, their precedence, and the resulting error
 * messages.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isDeepStrictEqual } from 'node:util';
import { DEFAULT_PASSWORD_PATH } from '../../../../lib/api/host-resource-names.ts';
import { decodeUtf8 } from '../../../../lib/core/bytes.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { formatPeerName, parsePeerName } from '../../../../lib/core/peer-name.ts';
import { LEGACY_VARIABLES } from '../../../../router/options/legacy-env-variables.ts';
import { type FileReader, redactArguments } from '../../../../router/options/load-password.ts';
import { dashesOf, unsupportedOptions } from '../../../../router/options/option-table.ts';
import {
  type LoadedConfig,
  parseStartupAction,
  type StartupAction,
} from '../../../../router/options/router-config.ts';
import { formatHandshakeSettings } from '../../../../router/peers/mesh-settings.ts';
import { fc } from '../../../support/fast-check.ts';

const YAML = '/etc/weave/weave.yaml';

interface Given {
  readonly env?: Record<string, string>;
  readonly files?: Record<string, string>;
  readonly mode?: number;
  readonly isMember?: boolean;
  readonly hasRunUnencrypted?: boolean;
}

function start(argv: readonly string[], given: Given = {}): StartupAction {
  const readFile: FileReader = (path) => {
    const text = given.files?.[path];
    return text === undefined
      ? { ok: false, isMissing: true, text: `${path} does not exist` }
      : { ok: true, text, mode: given.mode ?? 0o600 };
  };
  const env = given.env ?? {};
  return parseStartupAction({
    argv,
    env,
    readFile,
    readEarlierNetwork: () =>
      given.isMember ? 'encrypted' : given.hasRunUnencrypted ? 'unencrypted' : 'none',
    hostName: 'host1',
    version: '3.0.0',
  });
}

function loaded(argv: readonly string[], given: Given = {}): LoadedConfig {
  const request = start(argv, given);
  assert.ok(request.kind === 'run', JSON.stringify(request));
  return request.loaded;
}

function refused(argv: readonly string[], given: Given = {}): string {
  const request = start(argv, given);
  assert.ok(request.kind === 'exit' && request.code === 2, JSON.stringify(request));
  return request.stderr;
}

test('uses the default configuration when no options are given', () => {
  const { config, password, warnings, optionsForLog } = loaded([]);
  // The Docker defaults are checked in test/unit/features/docker/options.test.ts.
  const { docker: _, ...rest } = config;
  assert.deepEqual(rest, {
    host: [],
    port: 6783,
    minProtocolVersion: null,
    maxProtocolVersion: 3,
    name: null,
    nickname: 'host1',
    followsHostName: true,
    trustedSubnets: [],
    ciphers: ['aegis-256', 'aes-256-gcm', 'chacha20-poly1305', 'nacl'],
    cipherRestriction: null,
    disabled: [],
    forceTcp: [],
    fastdp: true,
    discovery: true,
    mapsPorts: true,
    lanDiscovery: false,
    lanes: 0,
    exposesItself: true,
    noMasqLocal: false,
    expectNpc: false,
    allowMulticast: false,
    policyMetrics: null,
    portSecurity: true,
    podSources: [],
    answersDhcp: true,
    allowsIpv6Routers: false,
    sampleFlows: false,
    resume: false,
    takeOver: false,
    connLimit: 200,
    eager: 50,
    peers: [],
    http: { kind: 'tcp', host: '127.0.0.1', port: 6784 },
    httpChanges: 'root',
    status: { kind: 'tcp', host: '127.0.0.1', port: 6782 },
    metrics: null,
    metricsClients: [],
    socketPath: '/run/weave/weave.sock',
    bridge: 'weave',
    dockerBridges: [],
    mtu: null,
    dbPrefix: '/var/lib/weave/weave',
    hostRoot: '',
    procPath: '/proc',
    dns: {
      domain: 'weave.local.',
      listen: { host: null, port: 6787, clientPort: 53 },
      ttlSeconds: 1,
      upstreamTimeoutMs: 5000,
      resolvConfPath: '/etc/resolv.conf',
      allowed: [],
      naming: { label: null, match: '(.*)', replacement: '$1' },
    },
    ipam: {
      universe: parseCidr('10.32.0.0/12'),
      defaultSubnet: parseCidr('10.32.0.0/12'),
      ipv6Range: parseCidr('fd3b:9fa1:36ff::/96'),
      init: { mode: 'consensus', peers: null },
      reclaimAfterMs: null,
      allowOverlap: false,
    },
    engineSockets: ['/var/run/docker.sock', '/run/podman/podman.sock'],
    logLevel: 'info',
    logFormat: 'text',
    kubernetes: null,
  });
  assert.ok(Object.isFrozen(config));
  assert.deepEqual([password, optionsForLog], [null, '']);
  assert.deepEqual(warnings, []);
});

test('each option changes its own configuration fields and no others', () => {
  const defaults: Record<string, unknown> = loaded([]).config;
  const cases: Record<string, Partial<LoadedConfig['config']>> = {
    '--host=192.0.2.1': { host: [parseIp('192.0.2.1')] },
    '--nickname=web': { nickname: 'web', followsHostName: false },
    '--min-protocol-version=2': { minProtocolVersion: 2 },
    '--max-protocol-version=2': { maxProtocolVersion: 2 },
    '--lanes=2': { lanes: 2 },
    '--no-fastdp': { fastdp: false },
    '--sample-flows': { sampleFlows: true },
    '--no-discovery': { discovery: false, mapsPorts: false },
    '--no-port-mapping': { mapsPorts: false },
    '--discovery=multicast': { lanDiscovery: true },
    '--resume': { resume: true },
    '--take-over': { takeOver: true },
    '--conn-limit=7': { connLimit: 7 },
    '--eager=8': { eager: 8 },
    '--http-changes=any': { httpChanges: 'any' },
    '--socket=/s': { socketPath: '/s' },
    '--host-root=/h': { hostRoot: '/h' },
    '--log-level=debug': { logLevel: 'debug' },
    '--log-format=json': { logFormat: 'json' },
  };
  for (const [option, expected] of Object.entries(cases)) {
    const changed = Object.entries(loaded([option]).config).filter(
      ([field, value]) => !isDeepStrictEqual(value, defaults[field]),
    );
    assert.deepEqual(Object.fromEntries(changed), expected, option);
  }
  assert.equal(loaded(['--db-prefix=/d']).config.dbPrefix, '/d');
});

test('the arguments and options kept for a dry run or a reload contain no password', () => {
  const given = { env: { WEAVE_MTU: '1300' }, files: { [YAML]: 'port: 1\neager: 9\n' } };
  const argv = ['--port=2', '--password=hidden', '--password-file=/p', 'peer'];
  const { args, options } = loaded(argv, given);
  assert.deepEqual(args, ['--port=2', '--eager=9', '--mtu=1300']);
  assert.deepEqual([options['port'], options['password']], [2, '']);
});

test('rejects two listeners on the same port or socket', () => {
  assert.match(refused(['--metrics-addr=:6784']), /^--http-addr: port 6784 is also used by --met/);
  assert.match(refused(['--http-addr=/s', '--socket=/s']), /^--http-addr: \/s is also used by/);
  loaded(['--metrics-addr=192.0.2.1:6784']);
  const hosts = '--host=192.0.2.1,2001:db8::1';
  assert.match(refused([hosts, '--metrics-addr=[2001:db8::1]:6783']), /^--port: port 6783 is also/);
});

test('a Kubernetes node uses its stored membership only if the cluster supplies no password', () => {
  const isMember = (env: Record<string, string>): boolean =>
    loaded(['--kubernetes'], { isMember: true, env: { HOSTNAME: 'node1', ...env } }).isMember;
  assert.equal(isMember({ WEAVE_PASSWORD: '' }), false);
  assert.equal(isMember({}), true);
});

test('an option that selects an action accepts every spelling of true and false', () => {
  for (const value of ['1', 't', 'TRUE']) {
    assert.equal(start([`--check-config=${value}`]).kind, 'exit', value);
    assert.equal(start([`--print-identity=${value}`]).kind, 'print-identity', value);
  }
  assert.equal(start(['--check-config', '--check-config=0']).kind, 'run');
});

test('a value in the config file keeps its spelling even if it looks like a number', () => {
  for (const nickname of ['007', '1e3', '1.10', '0x10']) {
    const files = { [YAML]: `nickname: ${nickname}\nno-dns: True\nmetrics-addr: ~\n` };
    const { config } = loaded([], { files });
    assert.deepEqual([config.nickname, config.dns, config.metrics], [nickname, null, null]);
  }
});

test('a key in the config file that names an Object method is an unknown option', () => {
  assert.match(refused([], { files: { [YAML]: 'constructor: 1\n' } }), /: unknown option/);
});

test('the DNS domain may be any private domain, including a single label', () => {
  const labels = ['weave', 'lan', 'internal', 'local', 'corp', 'prod', 'docker', 'vm'];
  for (const domain of [...labels, 'home.arpa', 'net.lan', 'example.com', 'weave.co.uk']) {
    assert.equal(loaded(['--dns-domain', domain]).config.dns?.domain, `${domain}.`);
  }
});

test('parses and validates the DNS options', () => {
  const { config } = loaded([
    ...['--dns-domain', 'Foo.Bar', '--dns-listen-address=[fd00::1]:5353', '--dns-ttl=30'],
    ...['--dns-fallback-timeout', '1.5s', '--resolv-conf=', '--dns-allow', '10.0.0.0/8, fd00::/8'],
    ...['--hostname-from-label', 'name', '--hostname-match', '^aws-[0-9]+-(.*)$'],
    ...['--hostname-replacement', 'my-$1', '--docker-api=unix:///x.sock'],
  ]);
  assert.deepEqual(config.dns, {
    domain: 'foo.bar.',
    listen: { host: 'fd00::1', port: 5353, clientPort: 5353 },
    ttlSeconds: 30,
    upstreamTimeoutMs: 1500,
    resolvConfPath: null,
    allowed: ['10.0.0.0/8', 'fd00::/8'],
    naming: { label: 'name', match: '^aws-[0-9]+-(.*)$', replacement: 'my-$1' },
  });
  assert.deepEqual(config.engineSockets, ['/x.sock']);
  assert.equal(loaded(['--no-dns']).config.dns, null);
  for (const [option, text] of [
    ['--dns-listen-address=localhost:53', /expected ADDRESS:PORT or \[IPV6\]:PORT/],
    ['--dns-listen-address=10.0.0.1', /invalid DNS listen address "10.0.0.1"/],
    ['--dns-domain=a..b', /an empty label/],
    ['--dns-ttl=-1', /a number from 0 to 86400/],
    ['--dns-fallback-timeout=5', /such as 5s or 500ms/],
    ['--dns-allow=10.0.0.0', /networks like .* got "10.0.0.0"/],
    ['--hostname-match=(', /error parsing regexp: missing closing \)/],
    ['--resolv-conf=x', /an absolute path or an empty value/],
  ] as const) {
    assert.match(refused([option]), text, option);
  }
});

test('the number of data plane threads is reduced if their ports would collide with the DNS port or exceed 65535', () => {
  const most = (...argv: string[]): number => loaded(['--lanes=3', ...argv]).config.lanes;
  assert.deepEqual([most(), most('--dns-listen-address=:6805'), most('--port=65513')], [3, 1, 2]);
  assert.equal(loaded([], { files: { [YAML]: 'lanes: 1\n' } }).config.lanes, 1);
});

test('data plane features can be disabled on the command line, in the environment or in the config file', () => {
  const disabled = (...given: Parameters<typeof loaded>) => loaded(...given).config.disabled;
  assert.deepEqual(disabled(['--disable', 'tap-udp, udp-gro']), ['tap-udp', 'udp-gro']);
  assert.deepEqual(disabled([], { env: { WEAVE_DISABLE: 'busy-poll' } }), ['busy-poll']);
  const files = { [YAML]: 'disable: tap-join, directed-arp\n' };
  assert.deepEqual(disabled([], { files }), ['tap-join', 'directed-arp']);
  assert.deepEqual(disabled(['--disable='], { files }), []);
  assert.match(refused(['--disable=gso']), /^--disable: expected any of udp-segment, .*got "gso"/);
});

test('accepts --option value and --option=value mixed with peer arguments', () => {
  const { config, optionsForLog } = loaded([
    ...['--port', '7000', 'peer1', '--name=::1', '--nickname', 'the host', '--no-discovery'],
    ...['--trusted-subnets', '10.9.1.1/16, 198.51.100.13/32', '--conn-limit=0', '--mtu', '8900'],
    ...['--http-addr', '/run/x.sock', '--status-addr=', '--metrics-addr', ':9000', '--socket='],
    ...[
      '--cipher',
      'nacl , aes-256-gcm',
      '--no-fastdp=true',
      '--resume=false',
      '--min-protocol-version=1',
      '--',
      'peer2',
    ],
  ]);
  assert.equal(config.port, 7000);
  assert.deepEqual(config.peers, ['peer1', 'peer2']);
  assert.equal(formatPeerName(config.name as NonNullable<typeof config.name>), '00:00:00:00:00:01');
  assert.equal(config.nickname, 'the%20host');
  assert.equal(config.discovery, false);
  assert.deepEqual(
    config.trustedSubnets.map((subnet) => subnet.prefixLength),
    [16, 32],
  );
  assert.equal(config.trustedSubnets[0]?.address, '10.9.0.0');
  assert.deepEqual([config.connLimit, config.mtu, config.minProtocolVersion], [0, 8900, 2]);
  assert.deepEqual(config.http, { kind: 'unix', path: '/run/x.sock' });
  assert.deepEqual([config.status, config.socketPath], [null, null]);
  assert.deepEqual(config.metrics, { kind: 'tcp', host: null, port: 9000 });
  assert.deepEqual(config.ciphers, ['aes-256-gcm', 'nacl'], 'the cipher preference order is fixed');
  assert.deepEqual(loaded(['--cipher=nacl']).config.ciphers, ['nacl']);
  assert.match(optionsForLog, /^port=7000 name=::1 .*peer1 peer2$/);
});

test('the command line overrides the environment, which overrides the config file', () => {
  const files = {
    [YAML]: 'port: 1\nmtu: 1000\nconn-limit: 5\npeers: [a, b]\nno-discovery: true\n',
  };
  const env = { WEAVE_PORT: '2', WEAVE_MTU: '2000', WEAVE_HTTP_ADDR: '' };
  const { config } = loaded(['--port=3'], { env, files });
  assert.deepEqual([config.port, config.mtu, config.connLimit], [3, 2000, 5]);
  assert.deepEqual([config.peers, config.discovery], [['a', 'b'], false]);
  assert.deepEqual(loaded(['c', '--no-discovery=false'], { env, files }).config.peers, ['c']);
  assert.equal(loaded([], { env: { WEAVE_NO_FASTDP: '0' } }).config.fastdp, false);
  const withRouters = (value: string) => loaded([], { env: { WEAVE_ALLOW_IPV6_ROUTERS: value } });
  for (const value of ['0', 'no', 'False', 'off\r'])
    assert.deepEqual(withRouters(value).config, loaded([]).config, value);
  assert.notDeepEqual(withRouters('1').config, loaded([]).config);
  assert.deepEqual(loaded([], { env }).config.http, loaded([]).config.http, 'empty means unset');
  assert.equal(loaded(['--port=4', '--port=5']).config.port, 5);
  const named = loaded([], { env: { DOCKER_BRIDGE: 'mybr0,br1' } }).config;
  assert.deepEqual(named.dockerBridges, ['mybr0', 'br1']);
});

test('an option error names the option as the user wrote it and says what is expected', () => {
  const files = { [YAML]: 'port: lots\nconlimit: 3\nmtu: [1, {a: 1}]\npassword: x\n' };
  const text = refused(['--conn-limit=many', '--mtu'], { env: { WEAVE_MTU: '12' }, files });
  const lines = text.trimEnd().split('\n').sort();
  assert.deepEqual(lines, [
    '--conn-limit: expected a number from 0 to 100000, got "many"',
    '--mtu: this option requires a value',
    'WEAVE_MTU: expected 0 or a number from 576 to 65535, got "12"',
    `conlimit in ${YAML}: unknown option; did you mean conn-limit?`,
    `mtu in ${YAML}: expected a string, a number, a boolean or a list`,
    `password in ${YAML}: not allowed in the configuration file; store the password in a separate file and set ` +
      'password-file',
    `port in ${YAML}: expected a number from 1 to 65534, got "lots"`,
  ]);
});

test('rejects invalid option values and conflicting options', () => {
  for (const option of [
    ...['--port=65535', '--host=example.com', '--name=x', '--name=1:2', '--trusted-subnets=10.0/8'],
    ...[
      '--http-addr=foo',
      '--http-addr=:99999',
      '--socket=run',
      '--weave-bridge=much-too-long-a-name',
    ],
    ...['--weave-bridge=a/b', '--log-level=loud', '--log-format=xml', '--min-protocol-version=4'],
    ...[
      '--cipher=',
      '--cipher=des,nacl',
      '--resume=maybe',
      '--nickname=a\nb',
      '--db-prefix=',
      '--mtu=575',
      '--config=/nope',
    ],
  ]) {
    assert.match(refused([option]), new RegExp(`^${option.split('=')[0]}: `), option);
  }
  assert.match(refused(['--resume', 'peer']), /^--resume: .*list of peers/);
  assert.match(
    refused(['--max-protocol-version=2', '--min-protocol-version=3']),
    /must not be greater/,
  );
  assert.match(refused(['--max-protocol-version=1']), /2 or 3/);
});

test('a new host gets a password file unless it has an empty password or has run unencrypted', () => {
  const outcome = (argv: readonly string[], given: Given) => {
    const { passwordFile, isUnencryptedByAccident } = loaded(argv, given);
    return [passwordFile, isUnencryptedByAccident];
  };
  for (const files of [{}, { [DEFAULT_PASSWORD_PATH]: '' }]) {
    assert.deepEqual(outcome([], { files }), [DEFAULT_PASSWORD_PATH, false]);
    assert.deepEqual(outcome(['--password='], { files }), [null, false]);
    assert.deepEqual(outcome([], { files, hasRunUnencrypted: true }), [null, true]);
    assert.deepEqual(outcome(['--password='], { files, hasRunUnencrypted: true }), [null, false]);
  }
});

test('a member of an encrypted network needs no password, and cannot disable encryption', () => {
  const given = { isMember: true, files: { '/p': '' } };
  for (const argv of [[], ['--password-file=/p']]) {
    const { password, isMember, warnings } = loaded(['--min-protocol-version=3', ...argv], given);
    assert.deepEqual([password, isMember, warnings], [null, true, []]);
  }
  assert.match(loaded(['--password='], given).warnings.join(), /does not disable encryption/);
  assert.match(refused(['--password-file=/p'], { files: given.files }), /expected a password/);
});

test('--min-protocol-version=3 requires a password and causes a warning if the password is weak', () => {
  assert.match(
    refused(['--min-protocol-version=3', '--password=']),
    /^--min-protocol-version: .*password/,
  );
  const strong = 'gJ8mTq2ZrXw5VhLs9KdPcYb4';
  const { config, warnings } = loaded(['--min-protocol-version=3'], {
    env: { WEAVE_PASSWORD: strong },
  });
  assert.deepEqual([config.minProtocolVersion, warnings], [3, []]);
  assert.match(loaded(['--password=weave']).warnings.join(), /easy to guess/);
  const env = { WEAVE_PASSWORD: 'weave' };
  assert.match(loaded([], { env }).warnings.join(), /easy to guess/);
  assert.match(loaded([`--password=${strong}`]).warnings.join(), /visible to all local users/);
});

test('reports the line number of a syntax error in the config file', () => {
  assert.match(refused([], { files: { [YAML]: '- a\n' } }), /expected lines of the form/);
  assert.match(refused([], { files: { [YAML]: 'a: [\n' } }), /weave.yaml: .*line 2/);
  assert.equal(loaded([], { files: { [YAML]: '' } }).config.port, 6783);
  assert.equal(loaded(['--config=/x'], { files: { '/x': 'port: 9' } }).config.port, 9);
});

test('each obsolete option and variable is refused with advice, unless it is already satisfied', () => {
  const advice = (field: string) => new RegExp(`^${field}: .+; (use|remove|unset|list) `);
  const pod = { HOSTNAME: 'node1' };
  for (const [name, option] of unsupportedOptions) {
    const flag = `${dashesOf(name)}${name}`;
    const arg = `${flag}=true`;
    assert.match(refused([arg]), advice(flag));
    assert.match(refused([], { files: { [YAML]: `${name}: true` } }), advice(`${name} in ${YAML}`));
    assert.match(refused(['--kubernetes'], { env: { ...pod, EXTRA_ARGS: arg } }), advice(flag));
    loaded([`${flag}=${option.switch ? 'false' : ''}`]);
  }
  const satisfied = {
    CHECKPOINT_DISABLE: '1',
    INIT_CONTAINER: 'true',
    IPTABLES_BACKEND: 'nft',
    WEAVE_VERSION: '3.0.0',
  };
  for (const argv of [[], ['--kubernetes']]) {
    for (const name of Object.keys(LEGACY_VARIABLES)) {
      assert.match(refused(argv, { env: { ...pod, [name]: 'legacy' } }), advice(name));
      loaded(argv, { env: { ...pod, [name]: '' } });
    }
    loaded([...argv, '--weave-bridge=weave'], { env: { ...pod, ...satisfied } });
  }
  assert.match(refused(['--expect-npc']), advice('--expect-npc'));
  loaded(['--expect-npc'], { env: { KUBERNETES_SERVICE_HOST: '10.96.0.1' } });
});

test('the options of the Docker API proxy and the Swarm plugin name their replacements', () => {
  assert.match(refused(['-H', 'tcp://:12375']), /^-H: .*--net=weave.*'weave attach'\n$/);
  assert.match(refused(['--proxy']), /^--proxy: .*--net=weave.*'weave attach'\n$/);
  assert.match(refused(['--plugin-v2']), /^--plugin-v2: .*use Compose/);
  loaded(['--proxy=false']);
});

test('warns about an open control API, and about trusted subnets without a password', () => {
  const open = ['--http-addr=:6784', '--http-changes=any'];
  assert.match(loaded(open).warnings.join(), /anyone who can reach --http-addr controls/);
  assert.match(
    loaded(['--trusted-subnets=10.0.0.0/8', '--password=']).warnings.join(),
    /no effect without/,
  );
  const env = { WEAVE_PASSWORD: 'gJ8mTq2ZrXw5VhLs9KdPcYb4' };
  for (const option of [...open, '--trusted-subnets=10.0.0.0/8']) {
    assert.deepEqual(loaded([option], { env }).warnings, [], option);
  }
  assert.deepEqual(loaded(['--trusted-subnets=10.0.0.0/8'], { isMember: true }).warnings, []);
});

test('valid IPAM options are parsed into the router configuration', () => {
  const ipam = (...argv: string[]) => loaded(argv).config.ipam;
  assert.equal(ipam('--ipalloc-range='), null);
  assert.equal(ipam('--ipalloc-range=', '--ipalloc-init='), null);
  const subnet = ipam('--ipalloc-range=10.2.0.0/16', '--ipalloc-default-subnet=10.2.8.0/24');
  assert.deepEqual(subnet?.defaultSubnet, parseCidr('10.2.8.0/24'));
  const env = { WEAVE_IPALLOC_RANGE: '10.3.0.0/16' };
  assert.deepEqual(loaded([], { env }).config.ipam?.universe, parseCidr('10.3.0.0/16'));
  const ipv6 = ipam('--ipalloc-range6=2001:db8:7::9/48')?.ipv6Range;
  assert.deepEqual(ipv6, parseCidr('2001:db8:7::/48'));
  assert.equal(ipam('--ipalloc-range6=')?.ipv6Range, null);
  const inits: Record<string, unknown> = {
    consensus: { mode: 'consensus', peers: null },
    'consensus=3': { mode: 'consensus', peers: 3 },
    'consensus=0': { mode: 'consensus', peers: null },
    'seed=': { mode: 'consensus', peers: null },
    'seed=::1,82:00:00:00:00:02': {
      mode: 'seed',
      peers: [parsePeerName('::1'), parsePeerName('82:00:00:00:00:02')],
    },
    observer: { mode: 'observer' },
  };
  for (const [text, init] of Object.entries(inits)) {
    assert.deepEqual(ipam(`--ipalloc-init=${text}`)?.init, init, text);
  }
  assert.equal(ipam('--ipalloc-reclaim-after=36h')?.reclaimAfterMs, 36 * 3_600_000);
  assert.match(
    loaded(['--name=::9', '--ipalloc-init=seed=::1']).warnings.join(),
    /00:00:00:00:00:09 \(this peer\) is not in the seed list/,
  );
});

test('rejects invalid IPAM options with a specific error', () => {
  const cases: Record<string, RegExp> = {
    '--ipalloc-range=10.32.0.1/12':
      /^--ipalloc-range: invalid subnet - bits after .* are not all zero: 10.32.0.1\/12$/m,
    '--ipalloc-range=10.32.0.0/31': /invalid subnet - smaller than minimum size 4/,
    '--ipalloc-range=ten': /^--ipalloc-range: invalid CIDR address: ten$/m,
    '--ipalloc-default-subnet=10.2.0.0/16':
      /subnet 10.2.0.0\/16 does not overlap with allocation range 10.32.0.0\/12/,
    '--ipalloc-range6=fd00::/97': /expected an IPv6 network of \/96 or shorter, such as .*"fd00::/,
    '--ipalloc-range6=10.32.0.0/12': /^--ipalloc-range6: expected an IPv6 network/m,
    '--ipalloc-range6=64:ff9b::/96': /expected an IPv6 network/,
    '--ipalloc-init=paxos': /Unable to parse --ipalloc-init: unknown mode: paxos/,
    '--ipalloc-init=consensus=x': /bad consensus parameter/,
    '--ipalloc-init=seed': /seed mode requires peer name list/,
    '--ipalloc-init=seed=::1,x': /bad seed parameter: .*invalid peer name format: "x"/,
    '--ipalloc-init=observer=1': /observer mode takes no parameter/,
    '--ipalloc-reclaim-after=10s': /expected a duration from 5m to 365d/,
  };
  for (const [option, message] of Object.entries(cases)) assert.match(refused([option]), message);
  const off = ['--ipalloc-range=', '--ipalloc-default-subnet=10.2.0.0/16'];
  assert.match(refused(off), /^--ipalloc-default-subnet: specified without --ipalloc-range\.$/m);
});

test('validates peer addresses from the command line and the config file before startup', () => {
  const file = (text: string) => ({ files: { [YAML]: text } });
  assert.deepEqual(loaded([], file('peers: host2, host3:7000\n')).config.peers, [
    'host2',
    'host3:7000',
  ]);
  assert.match(
    refused(['host2,host3']),
    /^peers: .*"host2,host3", should be .*; separate peers with spaces/,
  );
  assert.match(
    refused([], file('peers: [host2 host3]')),
    /^peers in .*yaml: .*"host2 host3", should be host\[:port\]/,
  );
  for (const text of ['192.0.2.300', '192.0.2.1/24', 'http://host2', 'host2:99999']) {
    assert.match(refused([text]), /^peers: invalid peer name "/, text);
  }
  assert.match(refused(['fe80::1']), /^peers: invalid peer address "fe80::1": link-local/);
  assert.match(refused(['2001:db8::1:6783']), /: use \[2001:db8::1\]:6783 if 6783 is a port, or/);
});

test('exits with 125 for an unknown option and with 0 for --help and --version', () => {
  for (const option of ['--nope', '-x', '--nope=1']) {
    const request = start([option]);
    assert.ok(request.kind === 'exit');
    assert.equal(request.code, 125);
    const name = option.split('=')[0];
    assert.equal(request.stderr, `weaver: unknown option ${name}; see 'weaver --help'\n`);
  }
  for (const [typed, meant] of [
    ['-port', '--port'],
    ['--ipaloc-range=x', '--ipalloc-range'],
  ]) {
    const request = start([typed as string]);
    assert.ok(request.kind === 'exit' && request.stderr.endsWith(`; did you mean ${meant}?\n`));
  }
  const help = start(['--help']);
  assert.ok(help.kind === 'exit' && help.code === 0 && help.stderr === '');
  assert.match(help.stdout, /^Security:\n {2}--password-file VALUE/m);
  assert.ok(help.stdout.split('\n').every((line) => line.length <= 100));
  assert.deepEqual(start(['--version']), {
    kind: 'exit',
    code: 0,
    stdout: 'weave 3.0.0\n',
    stderr: '',
  });
  assert.equal(start(['--print-peer-name']).kind, 'print-peer-name');
});

test('--check-config reports all errors in one run', () => {
  const good = start(['--check-config'], { env: { WEAVE_PASSWORD: 'weave' } });
  assert.ok(good.kind === 'exit' && good.code === 0 && good.stdout === 'ok\n');
  assert.match(good.stderr, /^warning: the password is easy to guess/);
  const bad = refused(['--check-config', '--nope', '--port=x']);
  assert.match(bad, /^--nope: unknown option; see 'weaver --help'\n--port: expected/);
});

test('when several sources supply a password, the router uses the one with the highest precedence', () => {
  const files = { '/p1': 'file1\n', '/p2': 'file2\r\n', [YAML]: 'password-file: /p2\n' };
  const env = { WEAVE_PASSWORD: 'env', WEAVE_PASSWORD_FILE: '/p1' };
  const found = (argv: string[], given: Given): string | null => {
    const { password } = loaded(argv, given);
    return password === null ? null : decodeUtf8(password);
  };
  assert.equal(found(['--password=arg', '--password-file=/p1'], { env, files }), 'arg');
  assert.equal(found(['--password-file=/p1'], { env, files }), 'file1');
  assert.equal(found([], { env, files }), 'env');
  assert.equal(found([], { env: { WEAVE_PASSWORD_FILE: '/p1' }, files }), 'file1');
  assert.equal(found([], { files }), 'file2');
  assert.equal(found(['--password='], { files, env }), null);
  const credentials = {
    env: { CREDENTIALS_DIRECTORY: '/c' },
    files: { '/c/weave-password': 'cred' },
  };
  assert.equal(found([], credentials), 'cred');
  assert.equal(found([], { env: { CREDENTIALS_DIRECTORY: '/c' } }), null);
  // The stored password is used by default, so that a host does not leave its network by
  // accident.
  const stored = { [DEFAULT_PASSWORD_PATH]: 'stored' };
  assert.equal(found([], { files: stored }), 'stored');
  assert.equal(found([], { files: { ...stored, [YAML]: 'mtu: 1400\n' } }), 'stored');
  assert.equal(found([], { ...credentials, files: { ...credentials.files, ...stored } }), 'cred');
  for (const given of [
    loaded(['--password='], { files: stored }),
    loaded([], { files: { ...stored, [YAML]: 'password-file: ""\n' } }),
  ]) {
    assert.deepEqual(
      [given.password, given.warnings],
      [null, []],
      'an explicit choice causes no warning',
    );
  }
  const empty = { files: { [DEFAULT_PASSWORD_PATH]: '\n' } };
  assert.match(refused([], empty), /^--password-file: expected a password in .* got 0 bytes/);
});

test('a host with peers uses the password byte for byte, except that trailing newlines are stripped from a password file', () => {
  const keys = [' a ', 'schlüssel 密码 \u0301', 'two\n', 'x'.repeat(10_240)];
  for (const text of keys) {
    const env = { WEAVE_PASSWORD: text };
    assert.deepEqual(loaded(['h2'], { env }).password, new TextEncoder().encode(text));
    assert.deepEqual(loaded([`--password=${text}`, 'h2']).password, new TextEncoder().encode(text));
    const { password } = loaded(['--password-file=/p', 'h2'], { files: { '/p': `${text}\n` } });
    assert.deepEqual(password, new TextEncoder().encode(text.trimEnd() === 'two' ? 'two' : text));
  }
});

test('rejects a password that is not valid UTF-8', () => {
  // In KOI8-R, both "ключ" and "шифр" decode to these four replacement characters.
  const text = '\ufffd\ufffd\ufffd\ufffd';
  assert.match(refused([`--password=${text}`]), /^--password: the password is not valid UTF-8/);
});

test('an empty or missing password file is an error', () => {
  const argv = ['--password-file=/p'];
  assert.match(refused(argv), /^--password-file: \/p does not exist/);
  assert.match(refused(argv, { files: { '/p': '\n' } }), /got 0 bytes/);
  assert.match(
    refused(argv, { files: { '/p': 'a\nb\n' } }),
    /expected \/p to contain only the password/,
  );
  assert.match(refused(argv, { files: { '/p': 'x'.repeat(11_000) } }), /got 11000 bytes/);
  assert.match(refused(argv, { files: { '/p': '  \n' } }), /got only whitespace/);
  const blank = loaded([...argv, '192.0.2.1'], { files: { '/p': 'secret \r\n' } });
  assert.match(blank.warnings.join(), /quotes or whitespace.* counts as part of it/);
  const { warnings } = loaded(argv, { files: { '/p': 'a' }, mode: 0o644 });
  assert.match(warnings.join(), /is readable by other users/);
});

test('redacts passwords and tokens from logged arguments', () => {
  const env = { WEAVE_PASSWORD: 'hidden-env' };
  const { optionsForLog, config } = loaded(['--password', 'hidden-arg', '--port=1'], { env });
  assert.equal(optionsForLog, 'password=<redacted> port=1');
  assert.ok(!JSON.stringify(config).includes('hidden'));
  const argv = ['--password', 'a', '--password=b', '-password', 'c', '--token=d', 'peer'];
  assert.deepEqual(redactArguments(argv), [
    ...['--password', '<redacted>', '--password=<redacted>', '-password', '<redacted>'],
    ...['--token=<redacted>', 'peer'],
  ]);
});

test('option parsing never throws on arbitrary arguments or config files', async () => {
  const word = fc.oneof(
    fc.string(),
    fc.constantFrom('--port', '--', '-', '--=', '--name=', '-H', '--password', '--check-config'),
  );
  await fc.assert(
    fc.property(fc.array(word, { maxLength: 6 }), fc.string(), (argv, yaml) => {
      const request = start(argv, { files: { [YAML]: yaml } });
      assert.ok(request.kind === 'run' || request.kind === 'exit');
    }),
    { numRuns: 500 },
  );
});

test('the saved handshake settings name ciphers only if the user restricted them', () => {
  const saved = (...args: string[]) => formatHandshakeSettings(loaded(args).config, true);
  assert.doesNotMatch(saved(), /nacl/);
  assert.notEqual(saved('--cipher=nacl'), saved());
  assert.notEqual(saved('--cipher=nacl'), saved('--cipher=aes-256-gcm'));
});
