/**
 * Introduces common misconfigurations, and checks what `weave doctor` reports for each.
 *
 *   [h1] 198.51.100.1 ── switch ── 198.51.100.2 [h2]
 *
 * @tools dig iptables ufw
 */

import assert from 'node:assert/strict';
import { cpSync } from 'node:fs';
import { join } from 'node:path';
import type { Problem } from '../../../lib/core/problem.ts';
import { HOST_UNREACHABLE } from '../../../lib/health/problems.ts';
import { WEAVE } from '../../support/bundles.ts';
import { attachWorkloadPerHost, e2e, PASSWORD } from '../../support/e2e.ts';
import { type Host, ownRouter, type RouterOptions } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import type { Workload } from '../../support/lab/workload.ts';
import { digShort } from '../../support/traffic/dns-client.ts';
import { waitFor, waitForProtection } from '../../support/wait.ts';

const DEADLINE_MS = 60_000;
/** Poll slowly, because each run of `weave doctor` takes CPU time from the routers. */
const POLL_INTERVAL_MS = 1_000;

async function expectFault(host: Host, text: RegExp, fix: RegExp): Promise<void> {
  const isNamed = async (): Promise<boolean> => {
    const { stdout } = await host.weave('doctor', '--output=json');
    const { problems } = JSON.parse(stdout) as { problems: Problem[] };
    if (
      problems.some(
        (problem) => text.test(problem.message) && fix.test(problem.fix?.text ?? problem.message),
      )
    )
      return true;
    throw new Error(JSON.stringify(problems));
  };
  await waitFor(`doctor finding ${text}`, DEADLINE_MS, isNamed, POLL_INTERVAL_MS);
}

/** Pairs of incompatible router options, with the finding and fix expected on the dialling host. */
const MISMATCHES: readonly (readonly [
  first: RouterOptions,
  second: RouterOptions,
  text: RegExp,
  fix: RegExp,
])[] = [
  // This case comes first, because a host that has had a password stays encrypted until a reset.
  [{ password: PASSWORD }, {}, /has a password, but this host has none/, /join-token/],
  [{ password: PASSWORD }, { password: 'another' }, /different password/, /join-token/],
  [
    { password: PASSWORD, args: ['--cipher', 'nacl'] },
    { password: PASSWORD, args: ['--cipher', 'aes-256-gcm'] },
    ...([/no cipher in common/, /--cipher/] as const),
  ],
  [
    { password: PASSWORD, args: ['--min-protocol-version', '3'] },
    { password: PASSWORD, args: ['--max-protocol-version', '2'] },
    ...([/no protocol version in common/, /--min-protocol-version/] as const),
  ],
];

e2e('weave doctor reports mismatched passwords, ciphers and protocol versions', [], async (lab) => {
  const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
  for (const [first, second, text, fix] of MISMATCHES) {
    await h1.startRouter(first);
    await h2.startRouter({ ...second, peers: [h1.address] });
    await expectFault(h2, text, fix);
    await Promise.all([h1.stopRouter(), h2.stopRouter()]);
  }
});

e2e('weave doctor reports a port conflict and packet loss', [], async (lab) => {
  const { hosts } = switchedHosts(lab, 2);
  const [h1, h2] = hosts as [Host, Host];
  const script = "require('node:net').createServer().listen(6783)";
  const other = lab.start(h2.netns, [process.execPath, '-e', script], { label: 'other' });
  await expectFault(h2, /another program is using port 6783/, /ss -lntup sport = :6783/);
  other.kill('SIGKILL');
  await other.ended;
  await h1.startRouter({ password: PASSWORD });
  await h2.startRouter({ password: PASSWORD, peers: [h1.address] });
  // Loss is measured only on connections that carry traffic.
  const [w1, w2] = (await attachWorkloadPerHost(hosts)) as [Workload, Workload];
  lab.start(w1.netns, ['ping', '-i', '0.05', w2.address], { label: 'ping' });
  h1.lose(30);
  await expectFault(h2, /% packet loss/, new RegExp(`weave ping ${h1.address} --sweep`));
});

e2e('all commands give the same advice for a host that is off or frozen', [], async (lab) => {
  const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
  const [h1, off, frozen] = hosts;
  const options = { password: PASSWORD, args: ['--ipalloc-range', '10.32.0.0/12'] };
  await h1.startRouter(options);
  await h1.weaveOk('expose');
  for (const host of [off, frozen]) {
    await host.startRouter({ ...options, peers: [h1.address] });
    await h1.waitEstablished(host);
    // A host that owns addresses stays listed while it is unreachable.
    await host.weaveOk('expose');
  }
  lab.ip(off.netns, ['link set eth0 down']);
  await off.stopRouter('SIGKILL');
  frozen.router?.kill('SIGSTOP');
  const outputOf = async (...args: string[]): Promise<string> => {
    const { stdout, stderr } = await h1.weave(...args);
    return stdout + stderr;
  };
  const isUnreachable = async (): Promise<boolean> => {
    const output = await outputOf('doctor');
    assert.equal(output.match(/^FAULT +to host/gm)?.length, 2, output);
    return true;
  };
  await waitFor('both faults', DEADLINE_MS, isUnreachable, POLL_INTERVAL_MS);
  const outputs = [
    await outputOf('status', '--full'),
    await outputOf('doctor'),
    (await h1.api('GET', '/overview')).body,
  ];
  for (const { nickname, address } of [off, frozen]) {
    const isAdvised = (text: string): boolean =>
      RegExp(`${nickname}(?:(?!host\\d)[^])*${HOST_UNREACHABLE.advice}`).test(text);
    for (const output of [
      ...outputs,
      await outputOf('doctor', address),
      await outputOf('ping', '--count=1', nickname),
      await outputOf('trace', h1.nickname, nickname),
    ]) {
      assert.ok(isAdvised(output), output);
      assert.doesNotMatch(output, /ufw|open (its|UDP)|another program/);
    }
  }
  frozen.router?.kill('SIGCONT');
});

/**
 * Firewall rules to diagnose. Each gets its own host, so that the slow timeouts run in parallel.
 */
const BLOCKING_RULES = [
  ['input', 'tcp sport 6783 drop', 'replies from TCP port 6783 of H1'],
  ['input', 'udp dport 6783 drop', 'incoming UDP from H1 to port 6783'],
  ['output', 'udp dport 6783 drop', 'outgoing UDP to port 6783 of H1'],
] as const;

e2e(
  'weave doctor reports a stopped router, an unresolvable peer and blocking firewall rules',
  [],
  async (lab) => {
    const [h1, h2, ...others] = switchedHosts(lab, 4).hosts as [Host, Host, ...Host[]];
    const options = { args: ['--no-discovery'], peers: [h1.address] };
    await expectFault(h2, /no router is running on this host/, /weave launch/);
    await h2.startRouter({ ...options, peers: [h1.address, 'no-such-host.invalid'] });
    await expectFault(h2, /no router is running on that host/, /weave launch/);
    await expectFault(h2, /the hostname does not resolve/, /weave forget/);
    const peer = await h2.weave('doctor', h1.address);
    assert.match(peer.stdout, /no router is running on that host/);
    const run = async (host: Host, ...argv: string[]): Promise<void> => {
      const { code, stderr } = await lab.exec(host.netns, argv);
      assert.equal(code, 0, stderr);
    };
    const metrics = async (host: Host): Promise<string> => (await host.api('GET', '/metrics')).body;
    // Stop h2 before starting h1. Otherwise h1 would learn of h2 and dial it, bypassing the
    // firewall rule.
    await h2.stopRouter();
    await h1.startRouter();
    const refusing = [h2, ...others].map(async (host, index) => {
      const [hook, rule, what] = BLOCKING_RULES[index] as (typeof BLOCKING_RULES)[number];
      const chain = `add chain inet t ${hook} { type filter hook ${hook} priority 0; }`;
      await run(host, 'nft', `add table inet t; ${chain}; add rule inet t ${hook} ${rule}`);
      await host.startRouter(options);
      const isUdp = rule.startsWith('udp');
      await expectFault(
        host,
        new RegExp(
          `blocks ${what.replace('H1', h1.address)}${isUdp ? ', possibly on purpose' : ''}: ${rule} \\(inet t ${hook}\\)`,
        ),
        /accept$/,
      );
      if (isUdp) assert.match(await metrics(host), /^weave_connections_over_tcp 1$/m);
      // The suggested command fixes the connection.
      const { stdout } = await host.weave('doctor');
      await run(host, 'sh', '-c', /-> (nft .*)/.exec(stdout)?.[1] ?? stdout);
      // Reconnect immediately instead of waiting for the backoff.
      await host.weaveOk('connect', h1.address);
      await host.waitEstablished(h1, DEADLINE_MS);
    });
    await Promise.all(refusing);
    const healthy = await h1.weave('doctor', h2.address);
    assert.equal(healthy.code, 0, healthy.stdout);
    assert.match(await metrics(h2), /^weave_ready 1$/m);
  },
);

e2e(
  'weave doctor reports an iptables rule that blocks replies to workloads',
  ['iptables-nft'],
  async (lab) => {
    // The test's iptables rules are IPv4-only.
    const [h1] = switchedHosts(lab, 1, { underlay: '4' }).hosts as [Host];
    const run = async (...argv: string[]): Promise<void> => {
      const { code, stderr } = await lab.exec(h1.netns, argv);
      assert.equal(code, 0, stderr);
    };
    await run('sysctl', '-qw', 'net.ipv4.ip_forward=1');
    lab.ip(h1.netns, ['route add default via 198.51.100.9']);
    // Recreate Docker's chains. The rule added later is the one that Docker's documentation
    // suggests.
    await run('iptables-nft', '-P', 'FORWARD', 'DROP');
    await run('iptables-nft', '-N', 'DOCKER-USER');
    await run('iptables-nft', '-A', 'FORWARD', '-j', 'DOCKER-USER');
    await h1.startRouter();
    await h1.weaveOk('expose', '10.2.1.100/24');
    const problems = async (): Promise<string> => (await h1.weave('doctor')).stdout;
    assert.doesNotMatch(await problems(), /blocks/);
    const office = ['!', '-s', '192.0.2.2'];
    await run('iptables-nft', '-A', 'DOCKER-USER', '-i', 'eth0', ...office, '-j', 'DROP');
    const found = await problems();
    assert.match(
      found,
      /blocks replies .*ip saddr != 192\.0\.2\.2 .*drop \(ip filter DOCKER-USER\)/,
    );
    const [, fix = ''] = /-> iptables (-I DOCKER-USER .*)/.exec(found) ?? [];
    await run('iptables-nft', ...fix.split(' '));
    assert.doesNotMatch(await problems(), /blocks/);
  },
);

e2e(
  'weave doctor suggests a working fix when ufw blocks overlay traffic to a port',
  ['ufw', 'dig'],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    // Use a copy of /etc/ufw, so that ufw does not start at the test machine's next boot.
    const folder = join(h1.folder, 'ufw');
    cpSync('/etc/ufw', folder, { recursive: true });
    const run = async (...argv: string[]): Promise<string> => {
      const script = 'mount --bind "$0" /etc/ufw && exec "$@"';
      const all = ['unshare', '-m', 'sh', '-c', script, folder, ...argv];
      const env = { WEAVE_SOCKET: h1.socketPath };
      return (await lab.exec(h1.netns, all, { env })).stdout;
    };
    const weave = (...words: string[]): Promise<string> => run(process.execPath, WEAVE, ...words);
    const script = "require('node:http').createServer().listen(8000)";
    lab.start(h1.netns, [process.execPath, '-e', script], { label: 'server' });
    await h1.startRouter();
    await h1.weaveOk('expose', '10.2.1.100/24');
    const workload = lab.addNetns('w');
    await h1.weaveOk('attach', '10.2.1.1/24', workload);
    assert.doesNotMatch(await weave('doctor'), /blocks/);
    await run('ufw', 'allow', '6783');
    await run('ufw', '--force', 'enable');
    const closed = /blocks connections from the overlay to TCP port 8000 .*\n +-> (ufw [\w ]+)/;
    const [, command = ''] = closed.exec(await weave('doctor')) ?? [];
    assert.match(await weave('trace', '10.2.1.1', '10.2.1.100', '8000'), closed);
    await run(...command.trim().split(' '));
    // ufw recreates its chains, and the router restores its own rules shortly afterwards.
    await waitForProtection(
      'the rules to take effect',
      DEADLINE_MS,
      async () => !/blocks/.test(await weave('doctor')),
    );
    assert.doesNotMatch(await weave('trace', '10.2.1.1', '10.2.1.100', '8000'), /FAULT/);
    // The router allows access to its DNS server automatically.
    await h1.weaveOk('dns-add', '10.1.0.1', '-h', 'one.weave.local');
    await waitFor('DNS resolution', DEADLINE_MS, async () =>
      (await digShort(lab, workload, '10.2.1.100', 'one.weave.local')).includes('10.1.0.1'),
    );
  },
);

/**
 * Mounts the state at its default path, because the CLI has no option to read it from elsewhere.
 */
const WITH_STATE_IN = 'mkdir -p /var/lib/weave; mount --bind "$0" /var/lib/weave && exec "$@"';

e2e(
  "weave doctor reports why the router last exited, even without the router's log",
  ['unshare'],
  async (lab) => {
    const withState = (host: Host, argv: readonly string[]): string[] => [
      ...['unshare', '-m', 'sh', '-c', WITH_STATE_IN, host.folder, ...argv],
    ];
    const args = ['--db-prefix', '/var/lib/weave/weave'];
    const kind = {
      ...ownRouter,
      argv: (host: Host, options: RouterOptions) => withState(host, ownRouter.argv(host, options)),
    };
    const [h1] = switchedHosts(lab, 1, { kinds: [kind] }).hosts as [Host];
    const problem = async (): Promise<string> => {
      const { stdout } = await lab.exec(
        h1.netns,
        withState(h1, [process.execPath, WEAVE, 'doctor']),
      );
      return /FAULT +router: (.*)/.exec(stdout)?.[1] ?? stdout;
    };
    const missing = 'no router is running on this host';
    assert.equal(await problem(), missing);
    await h1.spawnRouter({ args: [...args, '--prot=1'] }).ended;
    assert.match(await problem(), /the last router exited because: .*--prot/);
    await h1.spawnRouter({ args: [...args, '--host=192.0.2.77'] }).ended;
    assert.match(await problem(), /the last router exited because: .*192\.0\.2\.77/);
    await h1.startRouter({ args });
    // A second router that fails to start must not overwrite the first one's exit record.
    await lab.start(h1.netns, kind.argv(h1, { args }), { label: 'second' }).ended;
    await h1.stopRouter('SIGKILL');
    assert.match(await problem(), /the last router exited because: the process was killed/);
    await h1.startRouter({ args });
    await h1.stopRouter();
    assert.equal(await problem(), missing);
  },
);
