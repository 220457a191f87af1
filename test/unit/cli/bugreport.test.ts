/** Tests that `weave bugreport` redacts secrets, and tests the output of `weave top`. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { collectHostDiagnostics, truncateToLastLines } from '../../../cli/io/collect-bugreport.ts';
import { REDACTED } from '../../../cli/redact-bugreport.ts';
import { fake } from '../../support/context.ts';
import { fixture } from './fixture.ts';

/** Sample secrets, each of which matches `LEAKS`. */
const SECRETS = [
  'password: s3cret-horse',
  'psk = s3cret',
  'preshared: s3cret',
  'AWS_SECRET_ACCESS_KEY=wJalrXUtnFEMI/K7MDENG/bPxRfiCYs3cret',
  'export GITHUB_PAT=ghp_s3cret0123456789012345678901234567',
  'weaver --password s3cret --port 6783',
  'curl -u admin:s3cret https://example.org/',
  'https://admin:s3cret@proxy.example/path?sig=s3cret',
  'Authorization: Basic czNjcmV0OnMzY3JldA==',
  'Cookie: session=czNjcmV0OnMzY3JldA',
  '{"auths":{"registry":{"auth":"czNjcmV0OnMzY3JldA=="}}}',
  'weave join h1 weave3-s3cret0123456789_-xyz',
  'eyJhbGciOiJI.eyJzdWIiOiIx.c2V2ZW50aA',
  '-----BEGIN PRIVATE KEY-----\nczNjcmV0OnMzY3JldA\n-----END PRIVATE KEY-----',
  'key 0x00112233445566778899aabbccddeeff',
  'machine example.org login admin password s3cret',
  'passphrases:\n  - s3cret\n  - czNjcmV0OnMzY3JldA',
];
const LEAKS = /s3cret|czNjcm|eyJ|00112233/;
const GOOD_LOG = [
  'INFO: 2026/12/23 02:50:29.123456 connection added peer=82:00:00:00:00:02 address=192.0.2.2:6783',
  'WARN: 2026/12/23 02:50:30.000000 cannot connect error="connect ECONNREFUSED 192.0.2.3:6783" target=host-3',
  '    at Mesh.start (file:///usr/lib/weave-net/router/main.js:10:20)',
];

/** Returns a fake host with secrets planted in all user-controlled files and command output. */
function hostFullOfSecrets() {
  const everything = SECRETS.join('\n');
  const inLog = SECRETS.flatMap((secret) => [
    secret,
    `INFO: 2026/12/23 02:50:29.123456 starting env=${JSON.stringify(secret)} peer=p2`,
    `WARN: 2026/12/23 02:50:29.123456 failed error=${JSON.stringify(secret)} target=${JSON.stringify(secret)}`,
    JSON.stringify({ time: '2026-12-23T02:50:29Z', level: 'info', message: 'hi', env: secret }),
  ]);
  const log = [...GOOD_LOG, ...inLog].join('\n');
  const comments = SECRETS.map((secret) => JSON.stringify(secret.replaceAll('"', '')));
  const settings = 'port: 6783\npeers: [host2, 192.0.2.3]\nmtu: 1400 # s3cret\n';
  const files: Readonly<Record<string, string>> = {
    '/etc/weave/weave.yaml': `${settings}${everything}\ncipher: aegis-128l\n`,
    '/etc/resolv.conf': `${everything}\nnameserver 192.0.2.53\n`,
    '/var/log/weave.log': log,
  };
  const output = (command: string): string => {
    if (command.startsWith('journalctl')) return log;
    if (command.startsWith('nft')) {
      return comments.map((comment) => `iifname "lo" drop comment ${comment}`).join('\n');
    }
    if (!command.includes('link')) return 'of the kernel\n';
    return SECRETS.map((secret) => `1: eth0: mtu 1500\n    alias ${secret.split('\n')[0]}`).join(
      '\n',
    );
  };
  return { read: (path: string) => files[path] ?? 'of the kernel\n', output };
}

test('the bug report redacts every secret and keeps the diagnostic data', () => {
  const sections = new Map(collectHostDiagnostics(hostFullOfSecrets()));
  for (const [title, content] of sections) assert.doesNotMatch(content, LEAKS, title);
  const settings = sections.get('/etc/weave/weave.yaml') ?? '';
  assert.match(settings, /^port: 6783\npeers: \[host2, 192\.0\.2\.3\]\nmtu: 1400\n/);
  assert.match(settings, new RegExp(`^psk: ${REDACTED}$`, 'm'));
  assert.match(settings, /^cipher: aegis-128l$/m);
  const log = sections.get('/var/log/weave.log') ?? '';
  assert.ok(log.startsWith(GOOD_LOG.join('\n')), log.slice(0, 500));
  assert.match(log, /omitted \d+ lines from other programs/);
  assert.match(sections.get('nft -t list ruleset') ?? '', /iifname "lo" drop comment "…"/);
  assert.match(sections.get('ip -d -s link') ?? '', /eth0: mtu 1500/);
  assert.equal(sections.get('/etc/resolv.conf'), 'nameserver 192.0.2.53');
});

test('weave bugreport produces a report whether or not a router is running', async (t) => {
  const { host, weave, stopRouter } = await fixture(t);
  host.collected = [['/etc/weave/weave.yaml', 'port: 6783']];
  const { code, stdout } = await weave(['bugreport']);
  assert.equal(code, 0);
  assert.match(stdout, /^Written to \/here\/report\.txt\. It contains no passwords/);
  await stopRouter();
  const direct = await weave(['bugreport', '--file', '-']);
  for (const text of [host.reports[0] ?? '', direct.stdout]) {
    for (const title of [
      'weave doctor',
      'weave status peers',
      'weave report',
      '/etc/weave/weave',
    ]) {
      assert.ok(text.includes(`===== ${title}`), title);
    }
  }
  assert.match(host.reports[0] ?? '', /"NickName": "host1"/);
  assert.match(direct.stdout, /weave report\n\(none: Weave Net is not running/);
});

test("weave bugreport redacts secrets from the router's last exit reason and configuration errors", async (t) => {
  const { host, weave } = await fixture(t, false);
  const error = (): string => 'bad value s3cret/K7MDENG9 in line';
  host.inspector = { ...host.inspector, lastExitReason: error, configErrors: async () => error() };
  const { stdout } = await weave(['bugreport', '--file', '-']);
  assert.ok(stdout.includes(`bad value ${REDACTED} in line`), stdout);
  assert.doesNotMatch(stdout, /s3cret/);
});

test('weave top shows traffic rates, lists faulty hosts first and fits the terminal', async (t) => {
  const { control, host, weave } = await fixture(t);
  const connection = (index: number, State: string) => ({
    Address: `192.0.2.${index}:6783`,
    Outbound: true,
    State,
    Info: 'connection refused',
    Attrs: { name: 'sleeve', encrypted: true, mtu: 1412 },
  });
  const peerOf = (index: number): string => `82:00:00:00:00:${String(index).padStart(2, '0')}`;
  const all = Array.from({ length: 20 }, (_, index) => index + 2);
  const show = (bytes: number): void => {
    const survey = all.map((index) => ({
      ...{ peer: peerOf(index), check: 'checked' as const, claims: null, linkRates: {} },
      rates: index === 9 ? null : { sent: 4 * bytes * index, received: 0 },
    }));
    const connections = all.map((index) => ({
      peer: peerOf(index),
      overlay: 'sleeve',
      roundTrip: { roundTripMs: 0.5, probes: 1, lost: 0 },
    }));
    control.reporter.base = {
      ...control.reporter.base,
      Router: {
        ...control.reporter.base.Router,
        Connections: all.map((index) => connection(index, index === 9 ? 'failed' : 'established')),
      },
      WeaveNet: fake<NonNullable<typeof control.reporter.base.WeaveNet>>({
        connections,
        survey,
        dataPlane: { drops: { forged: bytes }, traffic: [] },
      }),
    };
  };
  show(0);
  host.onSleep = () => show(1_000_000);
  host.rows = 14;
  const { code, stdout } = await weave(['top', '--count', '1']);
  assert.equal(code, 0);
  const lines = stdout.split('\n');
  assert.match(lines[0] ?? '', /host1: 192\.0\.2\.9:6783 can't be reached$/);
  assert.equal(lines[1], '192.0.2.9:6783: connection refused');
  const table = lines.slice(lines.indexOf('') + 2);
  assert.match(table[0] ?? '', /^192\.0\.2\.9:6783 +- +unreachable( +-){4}$/);
  assert.match(table[1] ?? '', /^192\.0\.2\.21:6783 +- +connected +0\.50 ms +0 % +84\.0 Mbit\/s /);
  assert.match(
    stdout,
    new RegExp(`… and ${21 - table.filter((row) => /^192/.test(row)).length} more\n`),
  );
  assert.match(stdout, /1000000 datagrams that failed authentication/);
  assert.ok(lines.length <= host.rows, 'the output fits the terminal');
  const json = JSON.parse((await weave(['top', '--output=json'])).stdout);
  assert.equal(json.hosts.length, 21);
});

test('the bug report truncates a long log at a line boundary', () => {
  const log = 'password: correct-horse\nlast line\n';
  assert.equal(truncateToLastLines(log, 20), 'last line\n');
  assert.equal(truncateToLastLines(log, 10), 'last line\n');
  assert.equal(truncateToLastLines(log, 100), log);
});

test('a last line that exceeds the size limit is dropped', () => {
  assert.equal(truncateToLastLines(`first\n${'x'.repeat(20)}`, 10), '');
});

test('a command that fails is not reported as having no output', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-bugreport-'));
  const { env } = process;
  t.after(() => {
    process.env = env;
    rmSync(folder, { recursive: true });
  });
  writeFileSync(join(folder, 'nft'), '#!/bin/sh\nexit 1\n', { mode: 0o755 });
  process.env = { PATH: folder };
  const sections = new Map(collectHostDiagnostics());
  assert.equal(sections.get('nft -t list ruleset'), '(none: exit code 1)');
});

test('weave top refuses an interval that a timer cannot hold', async (t) => {
  const { weave } = await fixture(t);
  assert.match((await weave(['top', '--interval=1e9'])).stderr, /expected a number from/);
});
