/** Tests the environment variables of the Kubernetes manifest. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { mergeManifestSettings } from '../../../../features/kubernetes/options.ts';
import { formatCidr } from '../../../../lib/core/ip.ts';
import { parseCommandLineSettings } from '../../../../router/options/option-sources.ts';
import { optionSpecs } from '../../../../router/options/option-table.ts';
import { type LoadedConfig, parseStartupAction } from '../../../../router/options/router-config.ts';

const NODE = { HOSTNAME: 'node-a' };

const start = (env: Readonly<Record<string, string>>, ...argv: string[]) =>
  parseStartupAction({
    argv: ['--kubernetes', ...argv],
    env,
    hostName: 'pod',
    version: '3',
    readFile: () => ({ ok: false, isMissing: true, text: '' }),
  });

function load(env: Readonly<Record<string, string>>, ...argv: string[]): LoadedConfig {
  const request = start(env, ...argv);
  assert.equal(request.kind, 'run', request.kind === 'exit' ? request.stderr : '');
  return (request as { loaded: LoadedConfig }).loaded;
}

test('the manifest sets only options that the router supports', () => {
  const env = { SECOND_NETWORK: '1', WEAVE_PASSWORD: '' };
  const { settings } = mergeManifestSettings(
    parseCommandLineSettings([]),
    env,
    parseCommandLineSettings,
  );
  const unknown = settings.filter(({ option }) => !Object.hasOwn(optionSpecs, option));
  assert.deepEqual(unknown, []);
});

test('the Kubernetes defaults match those of Weave Net 2', () => {
  const { config } = load(NODE);
  const { kubernetes, ipam } = config;
  assert.deepEqual(kubernetes, {
    nodeName: 'node-a',
    exposeCidr: null,
    hairpin: true,
    passwordSecret: null,
    connectsToNodes: true,
    isSecondNetwork: false,
  });
  assert.equal(config.nickname, 'node-a');
  assert.equal(config.dbPrefix, '/weavedb/weave-net');
  assert.deepEqual([config.hostRoot, config.procPath], ['/host', '/host/proc']);
  assert.equal(config.connLimit, 200);
  assert.equal(ipam && formatCidr(ipam.universe), '10.32.0.0/12');
  assert.equal(ipam?.ipv6Range?.prefixLength, 96);
  assert.deepEqual(config.metrics, { kind: 'tcp', host: null, port: 6782 });
  assert.equal(config.status, null);
  assert.ok(config.takeOver && config.expectNpc && config.noMasqLocal);
  assert.ok(!config.exposesItself);
  assert.equal(config.dns, null);
  assert.deepEqual(config.engineSockets, []);
  // The router uses its saved peers until the API server responds.
  assert.ok(config.resume);
});

test('SECOND_NETWORK selects a separate address range and a loopback DNS listener', () => {
  const { config } = load({ ...NODE, SECOND_NETWORK: '1' });
  assert.equal(config.kubernetes?.isSecondNetwork, true);
  assert.equal(config.ipam && formatCidr(config.ipam.universe), '198.18.0.0/16');
  assert.deepEqual(config.dns?.listen, { host: '127.0.0.1', port: 6787, clientPort: 6787 });
  const own = load({ ...NODE, SECOND_NETWORK: 'true', IPALLOC_RANGE: '10.50.0.0/16' });
  assert.equal(own.config.ipam && formatCidr(own.config.ipam.universe), '10.50.0.0/16');
  const wrong = start({ ...NODE, SECOND_NETWORK: 'perhaps' });
  assert.match(wrong.kind === 'exit' ? wrong.stderr : '', /SECOND_NETWORK: expected 0 or 1/);
});

test('EXTRA_ARGS overrides the router options that other manifest variables set', () => {
  const { config, password, optionsForLog } = load({
    ...NODE,
    IPALLOC_RANGE: '10.40.0.0/16',
    IPALLOC_INIT: 'seed=7a:00:00:00:00:01',
    IPALLOC_RANGE6: 'fd00:10:244::/56',
    CONN_LIMIT: '30',
    DB_PREFIX: '/state/x',
    HOST_ROOT: '/h',
    WEAVE_MTU: '1300',
    WEAVE_STATUS_ADDR: ':6790',
    WEAVE_METRICS_ADDR: '127.0.0.1:1',
    WEAVE_PASSWORD: 'secret-4711',
    KUBE_PEERS: ' 192.0.2.1  192.0.2.2 ',
    EXPECT_NPC: '0',
    NO_MASQ_LOCAL: '0',
    HAIRPIN_MODE: 'false',
    WEAVE_EXPOSE_IP: '10.40.0.1/16',
    PASSWORD_SECRET: 'kube-system/weave-password/password',
    EXTRA_ARGS: '--conn-limit=40 --no-fastdp',
  });
  assert.deepEqual(config.peers, ['192.0.2.1', '192.0.2.2']);
  assert.ok(!config.resume);
  assert.equal(config.ipam && formatCidr(config.ipam.universe), '10.40.0.0/16');
  assert.equal(config.ipam?.ipv6Range && formatCidr(config.ipam.ipv6Range), 'fd00:10:244::/56');
  assert.equal(config.ipam?.init.mode, 'seed');
  assert.equal(config.connLimit, 40);
  assert.ok(!config.fastdp);
  assert.deepEqual([config.dbPrefix, config.procPath, config.mtu], ['/state/x', '/h/proc', 1300]);
  assert.equal(config.metrics?.kind === 'tcp' && config.metrics.port, 1);
  assert.equal(config.status?.kind === 'tcp' && config.status.port, 6790);
  assert.ok(!config.expectNpc && !config.noMasqLocal);
  assert.deepEqual(config.kubernetes, {
    nodeName: 'node-a',
    exposeCidr: '10.40.0.1/16',
    hairpin: false,
    connectsToNodes: false,
    isSecondNetwork: false,
    passwordSecret: { namespace: 'kube-system', name: 'weave-password', key: 'password' },
  });
  assert.equal(Buffer.from(password ?? []).toString(), 'secret-4711');
  assert.ok(!optionsForLog.includes('secret-4711'));
  // An empty KUBE_PEERS marks the first node of a mesh.
  assert.ok(!load({ ...NODE, KUBE_PEERS: '' }).config.resume);
});

test("an empty WEAVE_PASSWORD does not fall back to the host's password file", () => {
  const start = (env: Readonly<Record<string, string>>): LoadedConfig => {
    const request = parseStartupAction({
      argv: ['--kubernetes'],
      env: { ...NODE, ...env },
      hostName: 'pod',
      version: '3',
      readFile: (path) =>
        path === '/etc/weave/weave.yaml'
          ? { ok: false, isMissing: true, text: '' }
          : { ok: true, text: `of ${path}\n`, mode: 0o600 },
    });
    return (request as { loaded: LoadedConfig }).loaded;
  };
  const { password, warnings } = start({ WEAVE_PASSWORD: '' });
  assert.deepEqual([password, warnings], [null, []]);
  const chosen = start({ WEAVE_PASSWORD: '', EXTRA_ARGS: '--password-file=/p' });
  assert.equal(Buffer.from(chosen.password ?? []).toString(), 'of /p');
});

test("the error for an invalid manifest variable includes the variable's name", () => {
  const wrong = (env: Readonly<Record<string, string>>, text: RegExp): void => {
    const request = start({ ...NODE, ...env });
    assert.match(request.kind === 'exit' ? request.stderr : '', text);
  };
  wrong({ HOSTNAME: '' }, /^HOSTNAME: expected this node's Kubernetes name/);
  wrong({ EXPECT_NPC: 'maybe' }, /^EXPECT_NPC: expected true or false/);
  wrong({ IPALLOC_RANGE: '10.40.0.0' }, /^IPALLOC_RANGE: /);
  wrong({ WEAVE_EXPOSE_IP: '10.40.0.1' }, /^WEAVE_EXPOSE_IP: expected an address in IPALLOC/);
  wrong({ WEAVE_EXPOSE_IP: '192.0.2.7/24' }, /^WEAVE_EXPOSE_IP: expected an address in IPALLOC/);
  wrong({ PASSWORD_SECRET: 'weave-password' }, /^PASSWORD_SECRET: expected NAMESPACE\/NAME\/KEY/);
  wrong({ EXTRA_ARGS: '--wrong' }, /unknown option --wrong/);
});
