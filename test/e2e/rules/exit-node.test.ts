/**
 * Tests that a host that uses an exit node never sends plaintext on its uplink. The scenarios build
 * on each other, while the client h1 and its workload keep sending. h2 listens on port 443.
 *
 *   web ── [h1] ── home: resolver ── [internet] ─┬─ [h2] exit node
 *                                     servers    └─ [h3] second exit node, over IPv6
 *
 * @safety
 * @suite ci
 * @tools dig dnsmasq tcpdump
 */
import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { e2e, PASSWORD, waitFullMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { createInternetHost } from '../../support/lab/internet-host.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { Member, NAMED_ARGS } from '../../support/lab/named-hosts.ts';
import { NamespaceSockets } from '../../support/traffic/station.ts';
import {
  listTailscaleCommands,
  listTunnelCommands,
  TAILSCALE_DOWN,
} from '../../support/vpn-rules.ts';
import { waitFor, waitForProtection } from '../../support/wait.ts';

const SERVER = '203.0.113.80';
const SERVER6 = '2001:db8:ff::80';
const HTTPS = 443;
const HOME_RESOLVER = '192.168.1.1';
const HOME_RESOLVER6 = 'fd00:1::1';
const STUB = '127.0.0.53';
const EXIT_NEIGHBOUR = '198.20.2.1';
const AZURE_METADATA = '168.63.129.16';
/** The answers of the client's resolver and of the exit nodes' resolver. */
const HOME_ANSWER = '192.0.2.1';
const EXIT_ANSWER = '192.0.2.2';
const SSH = 22;
const PUBLISHED = 8080;
const MARKER = 9;
const WAIT_MS = 20_000;

function createHost(lab: Lab, internet: string, index: number): Host {
  const host = createInternetHost(lab, internet, index);
  writeFileSync(join(host.folder, 'resolv.conf'), `nameserver ${index === 1 ? STUB : SERVER}\n`);
  return host;
}

function startResolver(lab: Lab, netns: string, address: string, ...args: string[]) {
  const argv = [
    ...['dnsmasq', '--keep-in-foreground', '--no-resolv', '--no-hosts', '--conf-file=/dev/null'],
    ...[`--listen-address=${address}`, '--bind-interfaces', '--pid-file=', '--user=root', ...args],
  ];
  return lab.start(netns, argv, { label: `dnsmasq-${address}` });
}

/** Captures what leaves h1's uplink. Returns a function that lists the new plaintext packets. */
async function captureUplink(h1: Host, client: NamespaceSockets) {
  const expected = [
    'net 198.20.0.0/16 or dst net 2001:db8:2::/47',
    `tcp src port ${SSH} or tcp src port ${PUBLISHED}`,
    'arp or igmp or (ip6 and ip6[6] = 0) or (icmp6 and ip6[40] >= 133)',
    // The router's own NAT-PMP requests and LAN discovery stay on the LAN.
    'udp port 5351 or udp port 6785',
  ];
  // Between routers, allow only the mesh's ports, fragments of its MTU probes, and ICMP errors.
  const portless = 'icmp or icmp6 or (ip and ip[6:2] & 0x1fff != 0) or (ip6 and ip6[6] = 44)';
  expected[0] = `(${expected[0]}) and (port 443 or portrange 6783-6784 or ${portless})`;
  const filter = expected.map((term) => `not (${term})`).join(' and ');
  const argv = ['tcpdump', '-Z', 'root', '-qln', '--immediate-mode', '-s128', '-Q', 'out'];
  const { logPath } = h1.lab.start(h1.netns, [...argv, '-i', 'eth0', filter], { label: 'tcpdump' });
  let offset = 0;
  let round = 0;
  const take = async (): Promise<string[]> => {
    // A marker packet proves that tcpdump is running and has printed all earlier packets.
    const marker = `${HOME_RESOLVER}.${MARKER}: UDP`;
    round += 1;
    const text = await waitFor('the marker packet', WAIT_MS, () => {
      client.send(HOME_RESOLVER, MARKER, 'x'.repeat(round));
      const added = readFileSync(logPath, 'utf8').slice(offset);
      return added.includes(`${marker}, length ${round}\n`) && added;
    });
    offset += text.length;
    return text.split('\n').filter((line) => line.includes(' > ') && !line.includes(marker));
  };
  await take();
  return take;
}

e2e(
  'a client of an exit node sends no plaintext',
  ['dig', 'dnsmasq', 'tcpdump'],
  async (lab, t) => {
    const internet = lab.addNetns('internet');
    const [h1, h2, h3] = [1, 2, 3].map((at) => createHost(lab, internet, at)) as [Host, Host, Host];
    const services = [SERVER, SERVER6, HOME_RESOLVER6, AZURE_METADATA];
    lab.ip(
      internet,
      services.map((address) => `addr add ${address} dev lo`),
    );
    lab.sysctl(internet, 'net/ipv4/ip_forward', '1');
    lab.sysctl(internet, 'net/ipv6/conf/all/forwarding', '1');
    // Connections to h1 come from public addresses, and h1 must dial its peers itself.
    lab.ip(internet, [
      `route add ${h1.address} dev h1 src ${SERVER}`,
      `route add ${h1.addresses[1]} dev h1 src ${SERVER6}`,
    ]);
    lab.nft(
      internet,
      `table inet home {
    chain forward { type filter hook forward priority 0; oif h1 tcp flags == syn drop; }
  }`,
    );
    startResolver(lab, internet, HOME_RESOLVER, `--address=/example/${HOME_ANSWER}`);
    startResolver(lab, internet, SERVER, `--address=/example/${EXIT_ANSWER}`, '--local=/#/');
    startResolver(lab, h1.netns, STUB, `--server=${HOME_RESOLVER}`, '--cache-size=0');

    const optionsOf = (host: Host, ...args: string[]) => ({
      password: PASSWORD,
      peers: host === h2 ? [] : [h2.at(HTTPS), ...(host === h1 ? h3.addresses.slice(1) : [])],
      args: [
        ...[...NAMED_ARGS, '--resolv-conf', join(host.folder, 'resolv.conf'), ...args],
        ...(host === h2 ? ['--port', `${HTTPS}`] : []),
      ],
    });
    const start = (host: Host, ...args: string[]) => host.startRouter(optionsOf(host, ...args));
    const shell = async (script: string) => (await lab.exec(h1.netns, ['sh', '-c', script])).stdout;
    const shows = (command: string, pattern: RegExp) =>
      waitFor(`${pattern}`, WAIT_MS, async () => {
        assert.match((await h1.weave(command)).stdout, pattern);
        return true;
      });
    const readKernel = () =>
      shell('ip rule; ip -6 rule; ip route show table all | grep "table 2"; nft list tables');
    const pristine = await readKernel();
    for (const host of [h2, h3, h1]) await start(host);
    await waitFullMesh([h1, h2, h3]);
    for (const host of [h1, h2, h3])
      await shows('status', new RegExp(`${host.nickname}.weave.local`));
    h1.givesGateway = true;
    const web = await Member.attach(h1, ['web'], [PUBLISHED]);
    const client = Member.of(h1, [SSH]);
    const server = new NamespaceSockets(lab, internet, [HTTPS], 'h1');
    const takeLeaks = await captureUplink(h1, client);
    const destinations = [
      [SERVER, HTTPS],
      [SERVER6, HTTPS],
      [SERVER, 53],
      [HOME_RESOLVER, 53],
      [HOME_RESOLVER6, 53],
    ] as const;
    const timer = setInterval(() => {
      for (const [to, port] of destinations)
        for (const from of [client, web]) from.send(to, port, 'secret');
    }, 10);
    lab.onClose(() => clearInterval(timer));
    const queries = `while :; do dig +time=1 +tries=1 @${STUB} secret.example; sleep 0.3; done`;
    lab.start(h1.netns, ['sh', '-c', `${queries} > /dev/null`], { label: 'queries' });

    const resolve = async ({ netns }: Member, resolver: string, ...args: string[]) =>
      (
        await lab.exec(netns, ['dig', '+short', `@${resolver}`, 'www.example', ...args])
      ).stdout.trim();
    const leavesThrough = async ({ address }: Host): Promise<void> => {
      for (const from of [client, web]) {
        server.callers.length = 0;
        await waitFor(`a connection from ${address}`, WAIT_MS, async () => {
          return (await from.reaches(SERVER, HTTPS)) && server.callers.includes(address);
        });
      }
    };
    const acceptsInbound = async (): Promise<void> => {
      for (const address of h1.addresses)
        assert.ok(await server.reaches(address, SSH, 5000), address);
    };
    const isBlocked = async (): Promise<void> => {
      for (const from of [client, web]) assert.equal(await from.reaches(SERVER, HTTPS), false);
      await acceptsInbound();
    };
    const scenario = async (title: string, body: () => Promise<void>): Promise<void> => {
      let hasPassed = false;
      await t.test(title, async () => {
        await body();
        assert.deepEqual((await takeLeaks()).slice(0, 10), []);
        hasPassed = true;
      });
      assert.ok(hasPassed, 'the remaining scenarios depend on the one that failed');
    };

    await scenario('traffic and DNS queries use the exit node once the host opts in', async () => {
      assert.match((await h1.weave('route', 'use', 'host2')).stderr, /weave route add default/);
      assert.match((await h1.weave('route', 'use', 'host9')).stderr, /no host has that name/);
      // An exit node must also forward the replies, which arrive on its uplink.
      lab.sysctl(h2.netns, 'net/ipv4/ip_forward', '1');
      lab.sysctl(h2.netns, 'net/ipv4/conf/eth0/forwarding', '0');
      assert.match((await h2.weave('doctor')).stdout, /sysctl -w net.ipv4.conf.eth0.forwarding=1/);
      for (const host of [h2, h3]) await host.weaveOk('route', 'add', 'default');
      await shows('route', /host2 is an exit node/);
      assert.equal(await resolve(client, STUB), HOME_ANSWER);
      const session = server.connect(h1.address, SSH).resume();
      await acceptsInbound();
      const { code, stderr } = await h1.weave('route', 'use', 'host2');
      assert.equal(code, 0, stderr);
      assert.match(stderr, /after a reboot, traffic bypasses the exit node/);
      const before = (await takeLeaks()).join('\n');
      for (const [to, port] of destinations) assert.ok(before.includes(`> ${to}.${port}:`), to);
      session.write('x');
      await waitFor('an echo in the existing session', WAIT_MS, () => session.bytesRead > 0);
      await leavesThrough(h2);
      for (const [from, local] of [
        [client, STUB],
        [web, client.ipv4],
      ] as const) {
        for (const resolver of [local, HOME_RESOLVER, SERVER]) {
          for (const transport of ['+notcp', '+tcp']) {
            assert.equal(await resolve(from, resolver, transport), EXIT_ANSWER, resolver);
          }
        }
      }
      assert.equal(await resolve(client, HOME_RESOLVER, '-b', h1.address), EXIT_ANSWER);
      await shell(
        `ping -c1 -W0.1 -I eth0 ${SERVER}; ping -c1 -W0.1 -I ${h1.addresses[1]} ${SERVER6}`,
      );
      await shows('status', /Route: +Internet traffic goes through exit node host2/);
      await shows('doctor', /exit node host2 .*answers DNS queries/);
      assert.match((await h1.weave('route', 'add', 'default')).stderr, /uses an exit node itself/);
      assert.match((await h3.weave('route', 'use', 'host2')).stderr, /is an exit node itself/);
    });

    await scenario('Tailscale keeps its devices, its resolver and its own packets', async () => {
      const [device, resolver] = ['100.64.0.9', '100.100.100.100'];
      lab.ip(h1.netns, listTunnelCommands('tailscale0', '100.64.0.1/32'));
      lab.ip(h1.netns, listTailscaleCommands([device, resolver]));
      lab.nft(
        h1.netns,
        `table ip seen { chain out { type filter hook postrouting priority 1000
          oifname tailscale0 ip daddr ${device} counter
          oifname tailscale0 ip daddr ${resolver} udp dport 53 counter; }; }`,
      );
      client.send(device, HTTPS, 'hello');
      client.send(resolver, 53, 'hello');
      await waitFor('both packets in the tunnel', WAIT_MS, async () =>
        /(packets [1-9].*){2}/s.test(await shell('nft list table ip seen')),
      );
      assert.match(await shell(`ping -c1 -W5 -m ${0x8_0000} ${SERVER}`), / 1 received/);
      lab.ip(h1.netns, [...TAILSCALE_DOWN, 'link del tailscale0']);
      await shell('nft delete table ip seen');
    });

    await scenario('the status says how an exit node limits "weave expose"', async () => {
      await h1.weaveOk('expose');
      await shows('status', /despite 'weave expose'/);
      await h1.weaveOk('expose', '--closed');
      assert.doesNotMatch((await h1.weave('status')).stdout, /despite 'weave expose'/);
    });

    await scenario(
      "clients cannot reach the exit node's LAN or cloud metadata service",
      async () => {
        for (const address of [EXIT_NEIGHBOUR, AZURE_METADATA]) {
          assert.ok(await Member.of(h2).reaches(address, HTTPS, 5000));
          assert.equal(await client.reaches(address, HTTPS), false, address);
        }
      },
    );

    await scenario(
      'published ports and workloads with access rules keep working while an exit node is in use',
      async () => {
        lab.nft(
          h1.netns,
          `table ip published {
      chain ports {
        type nat hook prerouting priority -100; iif eth0 tcp dport ${PUBLISHED} dnat to ${web.ipv4}
      }
    }`,
        );
        assert.ok(await server.reaches(h1.address, PUBLISHED, 5000));
        // All later scenarios run with strict reverse path filtering and with these rules.
        lab.sysctl(h1.netns, 'net/ipv4/conf/all/rp_filter', '1');
        for (const target of ['web', 'host2'])
          await h1.weaveOk('allow', 'host3', `${target}:1`, '--yes');
        for (const isFiltered of ['1', '0']) {
          lab.sysctl(h1.netns, 'net/bridge/bridge-nf-call-iptables', isFiltered);
          await leavesThrough(h2);
          assert.equal(await resolve(web, HOME_RESOLVER), EXIT_ANSWER);
        }
      },
    );

    for (const [role, host] of [
      ['exit node', h2],
      ['client', h1],
    ] as const) {
      await scenario(
        `no traffic leaks when the router of the ${role} is stopped, killed or upgraded`,
        async () => {
          for (const signal of ['SIGTERM', 'SIGKILL'] as const) {
            await host.stopRouter(signal);
            await isBlocked();
            await start(host);
            await leavesThrough(h2);
          }
          const socket = web.connect(SERVER, HTTPS).resume();
          await waitFor('the connection', WAIT_MS, () => !socket.connecting);
          const old = host.router;
          host.spawnRouter(optionsOf(host, '--take-over'));
          await waitFor('the exit of the old router', WAIT_MS, () => old?.running() === false);
          socket.write('x');
          await waitFor('an echo after the upgrade', WAIT_MS, () => socket.bytesRead > 0);
          socket.resetAndDestroy();
          await waitFullMesh([h1, h2, h3]);
          assert.doesNotMatch(
            await shell('ss -Htn dport 443 or dport 6783 | grep -v 203.0'),
            /10\.36\./,
          );
        },
      );
    }

    const FLUSH_RULES = 'for v in -4 -6; do ip $v rule flush protocol 87; done';
    const FLUSH_ROUTES =
      'for v in -4 -6; do for n in 22353 22354; do ip $v route flush table $n; done; done';
    for (const script of [`nft flush ruleset; ${FLUSH_RULES}`, FLUSH_RULES, FLUSH_ROUTES]) {
      await scenario(
        `exit node routing is restored without leaks after another process runs "${script}"`,
        async () => {
          const read = async () =>
            (await readKernel())
              .match(/.*(2235[34]|weave-exit).*/g)
              ?.sort()
              .join();
          const installed = await read();
          // Suspend the router, so that the remaining protection has to work without a repair.
          h1.router?.kill('SIGSTOP');
          await shell(script);
          assert.notEqual(await read(), installed);
          await setTimeout(500);
          if (script.startsWith('nft')) await acceptsInbound();
          h1.router?.kill('SIGCONT');
          await waitFor('the repair', WAIT_MS, async () => (await read()) === installed);
          await leavesThrough(h2);
        },
      );
    }

    await scenario(
      'neither a route from DHCP nor a routing rule can bypass the exit node',
      async () => {
        lab.ip(h1.netns, [`route add ${SERVER} via ${HOME_RESOLVER}`]);
        await leavesThrough(h2);
        lab.ip(h1.netns, ['rule add lookup main priority 10']);
        await isBlocked();
        await shows('route', /FAULT: .*another routing rule/);
        lab.ip(h1.netns, ['rule del priority 10']);
      },
    );

    await scenario(
      'at boot, the saved rules block traffic until the router uses the exit node',
      async () => {
        await h1.stopRouter('SIGKILL');
        await shell(`nft flush ruleset; ${FLUSH_RULES}; ${FLUSH_ROUTES}`);
        await waitFor('plaintext', WAIT_MS, async () => (await takeLeaks()).length > 0);
        await shell(`nft -f ${join(h1.folder, 'dbuses-exit-node')}`);
        await takeLeaks();
        await isBlocked();
        await start(h1);
        await leavesThrough(h2);
      },
    );

    await scenario('traffic to the exit node is blocked if encryption is disabled', async () => {
      await h1.stopRouter();
      await start(h1, '--trusted-subnets', '198.20.0.0/16');
      await shows('status', /blocked.*--trusted-subnets/);
      await isBlocked();
      await h1.stopRouter();
      await start(h1, '--trusted-subnets=');
    });

    await scenario(
      "a client keeps its exit node when another host takes that node's nickname",
      async () => {
        for (const [host, nickname] of [
          [h2, 'renamed'],
          [h3, 'host2'],
        ] as const) {
          await h1.weaveOk('rename', host.name, nickname);
        }
        await shows('route', /host2 is an exit node.*:03\n.*through exit node renamed/s);
        await leavesThrough(h2);
      },
    );

    await scenario(
      'Internet traffic is blocked when the exit node is disabled or removed from the network',
      async () => {
        await h2.weaveOk('route', 'remove', 'default');
        await shows('status', /blocked.*it is no longer an exit node/);
        await shows('doctor', /'weave route add default' on renamed.*'weave route use host2'/);
        await isBlocked();
        await h2.weaveOk('route', 'add', 'default');
        await h2.weaveOk('hide');
        await waitFor('a warning on the exit node', WAIT_MS, async () =>
          /not offering .*weave expose --closed/.test(await h2.weaveOk('status')),
        );
        await h2.weaveOk('expose', '--closed');
        await leavesThrough(h2);
        await h1.weaveOk('remove', h2.name, '--yes');
        await shows('doctor', /FAULT +exit node: .*removed from the network/);
        assert.doesNotMatch((await h1.weave('doctor')).stdout, /this host blocks packets from/);
        await isBlocked();
        await h1.weaveOk('route', 'use', h3.name);
        await leavesThrough(h3);
      },
    );

    await scenario(
      'Internet traffic stays blocked if the exit node client loses its state file',
      async () => {
        await h1.stopRouter();
        rmSync(join(h1.folder, 'dbstate.json'));
        await start(h1);
        await shows('status', /blocked.*was lost.*weave route use none/);
        await shows('status', /dbstate.json was damaged or deleted/);
        await isBlocked();
        // After a reboot, the nftables tables no longer show that an exit node was in use.
        await h1.stopRouter();
        await shell('nft list tables | grep weave-exit | sed "s/^/delete /" | nft -f -');
        assert.doesNotMatch(await readKernel(), /weave-exit/);
        await start(h1);
        await shows('status', /blocked.*was lost.*weave route use none/);
        await isBlocked();
      },
    );

    await t.test(
      '"weave route use none" and "weave reset" remove all exit node routes and firewall rules',
      async () => {
        await h1.weaveOk('route', 'use', 'none');
        assert.doesNotMatch(await readKernel(), /2235[134]|weave-exit/);
        assert.equal(await resolve(client, STUB), HOME_ANSWER);
        await leavesThrough(h1);
        await waitFor('the exit node', WAIT_MS, () => h1.weaveOk('route', 'use', h3.name));
        await h3.weaveOk('reset', '--force');
        await shows('status', /blocked.*it has left the network/);
        await h1.weaveOk('reset', '--force');
        assert.equal(await readKernel(), pristine);
      },
    );
  },
);

for (const family of [4, 6] as const) {
  e2e(
    `a client reaches its exit node by DNS name over IPv${family}`,
    ['dnsmasq'],
    async (lab, t) => {
      const internet = lab.addNetns('internet');
      const h1 = createHost(lab, internet, 1);
      const h2 = createHost(lab, internet, 2);
      const [before, after, prefix] =
        family === 4 ? [h2.address, '198.20.2.3', 24] : ['2001:db8:2::2', '2001:db8:2::3', 64];
      lab.ip(internet, [`addr add ${SERVER} dev lo`]);
      lab.sysctl(internet, 'net/ipv4/ip_forward', '1');
      lab.sysctl(internet, 'net/ipv6/conf/all/forwarding', '1');
      lab.sysctl(h1.netns, 'net/ipv4/conf/all/rp_filter', '1');
      lab.sysctl(h2.netns, 'net/ipv4/conf/all/promote_secondaries', '1');
      // Neither an inbound connection nor the other address family may make the lookup unnecessary.
      lab.nft(
        internet,
        `table inet home {
        chain forward {
          type filter hook forward priority 0;
          oif h1 tcp flags == syn drop;
          iif h1 meta nfproto != ipv${family} tcp dport 6783 drop;
        }
      }`,
      );
      const publish = (address: string, ...args: string[]) =>
        startResolver(
          lab,
          internet,
          HOME_RESOLVER,
          `--host-record=exit.example,${address}`,
          '--local=/#/',
          ...args,
        );
      const resolver = publish(before);
      // One client names its resolver, and the other uses a stub whose upstream the router can't read.
      startResolver(lab, h1.netns, STUB, `--server=${HOME_RESOLVER}`, '--cache-size=0');
      const settings = `/etc/netns/${h1.netns}`;
      mkdirSync(settings, { recursive: true });
      lab.onClose(() => rmSync(settings, { recursive: true, force: true }));
      writeFileSync(
        `${settings}/resolv.conf`,
        `nameserver ${family === 4 ? HOME_RESOLVER : STUB}\n`,
      );
      const options = { password: PASSWORD, args: NAMED_ARGS };
      await h2.startRouter(options);
      await h1.startRouter({ ...options, peers: ['exit.example'] });
      await waitFullMesh([h1, h2]);
      await waitFor('the offer', WAIT_MS, () => h2.weaveOk('route', 'add', 'default'));
      await waitFor('the exit node', WAIT_MS, () => h1.weaveOk('route', 'use', 'host2'));
      const server = new NamespaceSockets(lab, internet, [HTTPS], 'h1');
      const client = Member.of(h1);
      const reachesInternet = () =>
        waitFor('the server', 90_000, () => client.reaches(SERVER, HTTPS));
      await reachesInternet();

      await t.test('the client follows an address change, and leaks no other query', async () => {
        await h2.stopRouter();
        resolver.kill('SIGKILL');
        await resolver.ended;
        const log = join(h1.folder, 'queries.log');
        publish(after, '--log-queries', `--log-facility=${log}`);
        lab.ip(h2.netns, [
          `addr add ${after}/${prefix} dev eth0`,
          `addr del ${before}/${prefix} dev eth0`,
        ]);
        const queries = `while :; do getent hosts secret.example; sleep 0.3; done`;
        lab.start(h1.netns, ['sh', '-c', queries], { label: 'queries' });
        await waitForProtection('the block', WAIT_MS, async () =>
          /blocked/.test((await h1.weave('status')).stdout),
        );
        await h2.startRouter(options);
        await reachesInternet();
        assert.ok(!server.callers.includes(h1.address));
        const names = readFileSync(log, 'utf8').match(/(?<=query\[\w+\] )\S+/g);
        assert.deepEqual([...new Set(names)], ['exit.example']);
      });

      await t.test('doctor names the firewall that blocks UDP, and its fixes work', async () => {
        const chain = (hook: string, match: string): string =>
          `chain ${hook} { type filter hook ${hook} priority 0; ${match} udp dport 6783 drop; }`;
        await h1.stopRouter();
        lab.nft(
          h1.netns,
          `table inet own { ${chain('input', 'iif eth0')}; ${chain('output', '')}; }`,
        );
        await h1.startRouter({ ...options, peers: ['exit.example'] });
        await waitFor('the TCP fallback', 60_000, async () =>
          (await h1.connections()).some(({ Info }) => Info.includes('over TCP')),
        );
        await reachesInternet();
        const { stdout } = await h1.weave('doctor');
        assert.doesNotMatch(stdout, /weave-exit|not checked|cause is unknown/);
        const fixes = stdout.match(/nft insert rule inet own .* accept/g) ?? [];
        assert.equal(fixes.length, 2, stdout);
        for (const fix of fixes) await lab.exec(h1.netns, ['sh', '-c', fix]);
        await h1.waitEstablished(h2, 60_000);
      });
    },
  );
}

e2e('a host in a network without a password refuses to use an exit node', [], async (lab) => {
  const host = createHost(lab, lab.addNetns('internet'), 1);
  await host.startRouter();
  const { stderr } = await host.weave('route', 'use', 'host2');
  assert.match(stderr, /the network has no password.*nothing was changed/);
});
