/**
 * Tests forwarding of external DNS queries, large responses and access control.
 *
 *   [h1] ── switch ── [h2] dnsmasq 198.51.100.2, .102, .103: the resolvers of h1
 *
 * @tools dig dnsmasq
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { dig, digShort } from '../../support/traffic/dns-client.ts';
import { secondsUnderLoad, waitFor } from '../../support/wait.ts';

const TOOLS = ['dig', 'dnsmasq'];
const RESOLVERS = ['198.51.100.2', '198.51.100.102'] as const;

/** Makes the router's DNS server listen on all IPv4 addresses. */
const LISTEN = '--dns-listen-address=0.0.0.0:53';

function startResolver(lab: Lab, host: Host, address: string, known: string): void {
  lab.start(
    host.netns,
    [
      ...['dnsmasq', '--keep-in-foreground', '--no-resolv', '--no-hosts', '--conf-file=/dev/null'],
      ...[`--listen-address=${address}`, '--bind-interfaces', '--pid-file='],
      ...[`--address=/www.example/${known}`, '--local=/example/', '--user=root'],
    ],
    { label: `dnsmasq-${address}` },
  );
}

function start(lab: Lab): { h1: Host; h2: Host; resolvConf: string } {
  const { hosts } = switchedHosts(lab, 2);
  const [h1, h2] = hosts as [Host, Host];
  lab.ip(h2.netns, [`addr add ${RESOLVERS[1]}/24 dev eth0`]);
  return { h1, h2, resolvConf: join(h1.folder, 'resolv.conf') };
}

e2e(
  "external DNS queries are forwarded to the resolvers currently listed in the host's resolv.conf",
  TOOLS,
  async (lab) => {
    const { h1, h2, resolvConf } = start(lab);
    startResolver(lab, h2, RESOLVERS[0], '192.0.2.80');
    startResolver(lab, h2, RESOLVERS[1], '192.0.2.81');
    // Include an option that crashed Weave Net 2, the router's own address and an unreachable
    // server.
    const others = 'options trust-ad\nnameserver 127.0.0.1\nnameserver 198.51.100.99\n';
    writeFileSync(resolvConf, `${others}nameserver ${RESOLVERS[0]}\n`);
    await h1.startRouter({ args: [LISTEN, '--resolv-conf', resolvConf] });
    const ask = (...words: string[]) => digShort(lab, h1.netns, '127.0.0.1', ...words);
    await waitFor('reply from a resolver', 10_000, async () => {
      return `${await ask('www.example', `+time=${secondsUnderLoad(4)}`)}` === '192.0.2.80';
    });
    assert.deepEqual(await ask('www.example', '+tcp', `+time=${secondsUnderLoad(4)}`), [
      '192.0.2.80',
    ]);
    // Change the host's address, as on a roaming laptop. Sockets opened earlier would use the old
    // source address.
    const before = `${h1.address}/24`;
    const after = '198.51.100.77/24';
    lab.ip(h1.netns, [`address del ${before} dev eth0`, `address add ${after} dev eth0`]);
    assert.deepEqual(await ask('www.example', '+tries=1', `+time=${secondsUnderLoad(4)}`), [
      '192.0.2.80',
    ]);
    const nothing = await dig(lab, h1.netns, '127.0.0.1', 'nope.example');
    assert.equal(nothing.status, 'NXDOMAIN');
    const upstream = '{{json .DNS.Upstream}}';
    assert.equal(await h1.weaveOk('report', '-f', upstream), `["198.51.100.99","${RESOLVERS[0]}"]`);
    // Weave Net 2 smoke test 290: changes to resolv.conf take effect within 5 s.
    writeFileSync(resolvConf, `nameserver ${RESOLVERS[1]}\n`);
    await waitFor('reply from the new resolver', 5_000, async () => {
      return `${await ask('www.example')}` === '192.0.2.81';
    });
    writeFileSync(resolvConf, '');
    await waitFor('SERVFAIL without an upstream resolver', 5_000, async () => {
      return (await dig(lab, h1.netns, '127.0.0.1', 'www.example')).status === 'SERVFAIL';
    });
    await h1.weaveOk('dns-add', '10.1.0.1', '-h', 'still.weave.local');
    assert.deepEqual(await ask('still'), ['10.1.0.1']);
  },
);

e2e(
  'a DNS forwarding loop between two routers is detected and returns SERVFAIL',
  TOOLS,
  async (lab) => {
    const { h1, h2, resolvConf } = start(lab);
    writeFileSync(resolvConf, `nameserver ${h2.address}\n`);
    const back = join(h2.folder, 'resolv.conf');
    writeFileSync(back, `nameserver ${h1.address}\n`);
    await h2.startRouter({ args: [LISTEN, '--resolv-conf', back] });
    await h1.startRouter({ args: [LISTEN, '--resolv-conf', resolvConf] });
    await waitFor('loop detection', 5_000, async () => {
      return /forwards queries back/.test(
        await h1.weaveOk('report', '-f', '{{json .WeaveNet.problems}}'),
      );
    });
    const { status } = await dig(lab, h1.netns, '127.0.0.1', 'www.example');
    assert.equal(status, 'SERVFAIL');
  },
);

e2e(
  'a DNS response with 50 addresses is truncated over plain UDP, but complete over TCP or with EDNS',
  TOOLS,
  async (lab) => {
    const { h1 } = start(lab);
    await h1.startRouter({ args: [LISTEN, '--resolv-conf='] });
    const addresses = Array.from({ length: 50 }, (_, i) => `10.2.1.${i + 1}`);
    await h1.weaveOk('dns-add', ...addresses, '-h', 'fifty.weave.local');
    const ask = (...words: string[]) =>
      dig(lab, h1.netns, '127.0.0.1', 'fifty.weave.local', ...words);
    const cut = await ask('+ignore');
    assert.ok(cut.flags.includes('tc'));
    assert.ok(cut.answers.length >= 14 && cut.answers.length < 50, `${cut.answers.length}`);
    for (const whole of [await ask(), await ask('+tcp'), await ask('+edns', '+bufsize=1232')]) {
      assert.equal(whole.answers.length, 50);
      assert.ok(!whole.flags.includes('tc'));
    }
  },
);

e2e(
  'DNS queries from remote networks are refused unless --dns-allow permits them',
  TOOLS,
  async (lab) => {
    const { h1, h2 } = start(lab);
    // The client's network is not directly connected to h1.
    lab.ip(h2.netns, ['addr add 203.0.113.9/24 dev lo']);
    lab.ip(h1.netns, ['route add 203.0.113.0/24 via 198.51.100.2']);
    await h1.startRouter({ args: [LISTEN, '--resolv-conf='] });
    await h1.weaveOk('dns-add', '10.1.0.1', '-h', 'one.weave.local');
    const queryFromRemoteNetwork = () =>
      dig(lab, h2.netns, h1.address, '-b', '203.0.113.9', 'one.weave.local', '+nocmd');
    assert.equal((await queryFromRemoteNetwork()).status, 'REFUSED');
    assert.deepEqual(await digShort(lab, h2.netns, h1.address, 'one.weave.local'), ['10.1.0.1']);
    // The DNS thread publishes its counters four times per second.
    await waitFor('the refused query in the metrics', 30_000, async () => {
      const metrics = await h1.api('GET', '/metrics');
      return /^weave_dns_drops_total\{reason="stranger"\} 1$/m.test(metrics.body);
    });
    const { body } = await h1.api('GET', '/metrics');
    assert.match(body, /^weave_dns_query_duration_seconds_bucket\{le="5"\} [1-9]/m);
    await h1.stopRouter();
    await h1.startRouter({ args: [LISTEN, '--resolv-conf=', '--dns-allow', '203.0.113.0/24'] });
    assert.equal((await queryFromRemoteNetwork()).status, 'NOERROR');
  },
);

e2e('workloads resolve names when other programs share the DNS ports', TOOLS, async (lab, t) => {
  const { h1, resolvConf } = start(lab);
  const dnsmasq = (...options: string[]) =>
    lab.start(
      h1.netns,
      [
        ...['dnsmasq', '--keep-in-foreground', '--no-resolv', '--no-hosts', '--pid-file='],
        ...['--conf-file=/dev/null', '--user=root', ...options],
      ],
      { label: 'dnsmasq' },
    );
  const local = ['--listen-address=127.0.0.1', '--bind-interfaces'];
  const resolver = dnsmasq(
    ...[...local, '--server=/weave.local/127.0.0.1#6787', '--address=/www.example/192.0.2.80'],
  );
  writeFileSync(resolvConf, 'nameserver 127.0.0.1\n');
  // The router must open whichever port it uses in this firewall.
  const input = 'type filter hook input priority 0; policy drop; iif lo accept;';
  lab.nft(h1.netns, `table ip strict { chain input { ${input} }; }`);
  const options = { args: ['--resolv-conf', resolvConf] };
  await h1.startRouter(options);
  const workload = lab.addNetns('w');
  await h1.weaveOk('expose', '10.2.1.100/24');
  await h1.weaveOk('attach', '10.2.1.1/24', '--name', 'web', workload);
  const resolves = (netns: string, server: string, address: string, ...words: string[]) =>
    waitFor(`${words} at ${server}`, 20_000, async () => {
      return `${await digShort(lab, netns, server, ...words)}` === address;
    });
  const warnings = () => h1.weaveOk('report', '-f', '{{json .WeaveNet.problems}}');

  await t.test('a resolver on 127.0.0.1 is used for external names', async () => {
    await resolves(workload, '10.2.1.100', '192.0.2.80', 'www.example');
    await resolves(h1.netns, '127.0.0.1', '10.2.1.1', 'web.weave.local');
    assert.doesNotMatch(await warnings(), /resolver/);
  });

  await t.test('the server moves to another port while port 6787 is in use', async () => {
    await h1.stopRouter();
    const script = "require('dgram').createSocket('udp4').bind(6787)";
    const program = lab.start(h1.netns, [process.execPath, '-e', script], { label: 'program' });
    await waitFor('the other program', 10_000, async () =>
      (await lab.exec(h1.netns, ['ss', '-Huln'])).stdout.includes('0.0.0.0:6787'),
    );
    await h1.startRouter(options);
    await resolves(workload, '10.2.1.100', '10.2.1.1', 'web');
    await resolves(workload, '10.2.1.100', '10.2.1.1', 'web', '+tcp');
    assert.equal(await h1.weaveOk('dns-lookup', 'web'), '10.2.1.1\n');
    assert.match(await warnings(), /cannot listen on port 6787/);
    program.kill('SIGKILL');
    await waitFor('the fallback port to close', 20_000, async () => {
      return !(await lab.exec(h1.netns, ['ss', '-Huln'])).stdout.includes(':16787');
    });
    await resolves(workload, '10.2.1.100', '10.2.1.1', 'web');
    await resolves(h1.netns, '127.0.0.1', '10.2.1.1', 'web.weave.local');
    assert.doesNotMatch(await warnings(), /cannot listen/);
  });

  await t.test('a resolver on 127.0.0.1 that forwards everything back is not used', async () => {
    await h1.stopRouter();
    resolver.kill('SIGKILL');
    await resolver.ended;
    dnsmasq(...local, '--server=127.0.0.1#6787', '--address=/ready.example/192.0.2.1');
    await resolves(h1.netns, '127.0.0.1', '192.0.2.1', 'ready.example');
    await h1.startRouter(options);
    await waitFor('loop detection', 20_000, async () => /queries back/.test(await warnings()));
    assert.equal((await dig(lab, workload, '10.2.1.100', 'www.example')).status, 'SERVFAIL');
  });
});
