/**
 * Tests the rules and routes for pods' connections to other nodes in the kernel, without routers. A
 * second switch stands in for the overlay, and a few DNAT rules for kube-proxy. The nodes have
 * strict reverse path filtering. test/cluster/node-traffic.test.ts uses the real programs.
 *
 *   pod N ── node N ─┬─ underlay 198.51.100.N, 2001:db8:51::N      N is 1, 2 or 3
 *                    └─ overlay  10.32.N.1, fd00::a20:N01
 *
 * @suite ci
 * @safety
 * @tools busybox socat tcpdump
 */
import assert from 'node:assert/strict';
import { existsSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { buildBridgeTable } from '../../../host/firewall/bridge-rules.ts';
import { buildHostTable } from '../../../host/firewall/host-ruleset.ts';
import { renderTablesScript } from '../../../host/firewall/nft-table-spec.ts';
import {
  DOCKER_BRIDGES,
  type HostRulesetInput,
  NO_ROUTED_LAN_SUBNETS,
} from '../../../host/firewall/ruleset-input.ts';
import type { HostNetworkContext } from '../../../host/linux/host-deps.ts';
import { readLinks } from '../../../host/linux/ip-configurator.ts';
import { monitorOf, type NetnsHandle, withNetlink } from '../../../host/linux/netns-manager.ts';
import { syncPolicyRouting } from '../../../host/linux/policy-routing.ts';
import { createSysctlFiles } from '../../../host/linux/sysctl-files.ts';
import {
  type NodeRoutingPlan,
  planNodeRouting,
  readRoutedNodes,
  setUpNodeVeth,
} from '../../../host/routes/node-route-manager.ts';
import {
  type Cidr,
  FAMILIES,
  type Family,
  formatCidr,
  type Ip,
  parseCidr,
  parseIp,
  toHostCidr,
} from '../../../lib/core/ip.ts';
import { addLan, NETWORKS } from '../../support/cluster/networks.ts';
import { queryWebServer, serveCommand, WEB_PORT } from '../../support/cluster/web.ts';
import { fake } from '../../support/context.ts';
import { e2e } from '../../support/e2e.ts';
import { testEnv } from '../../support/env.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { captureReadable, MARKER } from '../../support/underlay-capture.ts';
import {
  listTailscaleCommands,
  listTunnelCommands,
  listWgQuickCommands,
  TAILSCALE_DOWN,
  WG_QUICK_DOWN,
} from '../../support/vpn-rules.ts';
import { waitFor } from '../../support/wait.ts';

const LIMIT_MS = 20_000;
const NUMBERS = [1, 2, 3];
const MTU = 1376;
/** Node 2 translates these ports. Node 1 translates SERVICE to node 2's address. */
const PORTS = { ownPod: 30_001, thirdPod: 30_002, thirdNode: 30_003 };
const SERVICE = { 4: '10.96.0.1', 6: 'fd00:96::1' };

const addressOf = (n: number, family: Family): Ip => NETWORKS[family].host(n);
const overlayIp = (n: number, last: number, family: Family): Ip =>
  parseIp(family === 4 ? `10.32.${n}.${last}` : `fd00::a20:${n}0${last}`);
const overlayCidrs = (n: number, last: number): Cidr[] =>
  FAMILIES.map((family) => ({
    address: overlayIp(n, last, family),
    prefixLength: family === 4 ? 16 : 112,
  }));

/** Returns the plan of a node that knows the given other nodes. */
const planFor = (n: number, others = NUMBERS.filter((other) => other !== n)): NodeRoutingPlan => ({
  sources: FAMILIES.map((family) => addressOf(n, family)),
  routes: others.flatMap((other) =>
    FAMILIES.map((family) => ({
      address: addressOf(other, family),
      via: overlayIp(other, 1, family),
    })),
  ),
});

function renderProxyRules(n: number): string {
  const rules = FAMILIES.flatMap((family) => {
    const ip = family === 4 ? 'ip' : 'ip6';
    const dnat = (to: Ip): string => `dnat ${ip} to ${family === 4 ? to : `[${to}]`}:${WEB_PORT}`;
    const own = `${ip} daddr ${addressOf(n, family)} tcp dport`;
    const masquerade = 'meta mark set meta mark | 0x4000';
    return [
      `${ip} daddr ${SERVICE[family]} tcp dport 80 ${dnat(addressOf(2, family))}`,
      `${own} ${PORTS.ownPod} ${dnat(overlayIp(n, 2, family))}`,
      `${own} ${PORTS.thirdPod} ${masquerade} ${dnat(overlayIp(3, 2, family))}`,
      `${own} ${PORTS.thirdNode} ${masquerade} ${dnat(addressOf(3, family))}`,
    ];
  });
  return `table inet proxy {
    chain in { type nat hook prerouting priority -100; ${rules.join('; ')}; }
    chain out { type nat hook postrouting priority 100; meta mark & 0x4000 != 0 masquerade; }
  }`;
}

class TestNode {
  readonly netns: string;
  readonly pod: string;
  readonly #lab: Lab;
  readonly #n: number;
  readonly #context: HostNetworkContext;

  constructor(lab: Lab, n: number, switches: Readonly<Record<'underlay' | 'overlay', string>>) {
    const [netns, pod] = [lab.addNetns(`node${n}`), lab.addNetns(`pod${n}`)];
    [this.#lab, this.#n, this.netns, this.pod] = [lab, n, netns, pod];
    for (const [name, device] of [
      ['underlay', 'eth0'],
      ['overlay', 'vethwe-tap'],
    ] as const) {
      lab.addVethPair({ netns: switches[name], device: `n${n}` }, { netns, device }, 1500);
      lab.ip(switches[name], [`link set n${n} master br0`]);
    }
    lab.addVethPair({ netns, device: 'vethwepl1' }, { netns: pod, device: 'eth0' }, MTU);
    lab.ip(netns, [
      `link add weave address ${this.#mac} type bridge nf_call_iptables 1 nf_call_ip6tables 1`,
      ...['vethwe-tap master weave', 'vethwepl1 master weave', 'weave up'].map(
        (text) => `link set ${text}`,
      ),
      ...overlayCidrs(n, 1).map((cidr) => `addr add ${formatCidr(cidr)} dev weave`),
      ...Object.values(NETWORKS).flatMap(({ host, prefixLength, defaultRoute }) => [
        `addr add ${host(n)}/${prefixLength} dev eth0`,
        `route add ${defaultRoute} via ${host(100)}`,
      ]),
    ]);
    lab.ip(pod, [
      ...overlayCidrs(n, 2).map((cidr) => `addr add ${formatCidr(cidr)} dev eth0`),
      ...FAMILIES.map(
        (family) => `route add ${NETWORKS[family].defaultRoute} via ${overlayIp(n, 1, family)}`,
      ),
    ]);
    for (const key of ['ipv4/ip_forward', 'ipv6/conf/all/forwarding', 'ipv4/conf/all/rp_filter'])
      lab.sysctl(netns, `net/${key}`, '1');
    lab.nft(netns, renderProxyRules(n));
    for (const [where, name] of [
      [netns, `node${n}`],
      [pod, `pod${n}`],
    ] as const)
      lab.start(where, ['sh', '-c', serveCommand(MARKER + name, join(lab.folder, name))], {
        label: name,
      });
    const path = `/run/netns/${netns}`;
    const host = fake<NetnsHandle>({ path, inode: statSync(path).ino });
    const sysctl = createSysctlFiles('/proc', host, testEnv());
    this.#context = fake<HostNetworkContext>({
      config: { bridge: 'weave' },
      netns: { host },
      sysctl,
      monitor: monitorOf(host),
    });
  }

  get #mac(): string {
    return `02:00:00:00:00:0${this.#n}`;
  }

  syncRoutes(plan = planFor(this.#n)): void {
    const { host } = this.#context.netns;
    withNetlink(host, (netlink) => {
      setUpNodeVeth(netlink, 'weave');
      const exposed = overlayCidrs(this.#n, 1);
      const { sysctls = [], routing } = planNodeRouting(
        this.#context,
        readLinks(host),
        exposed,
        plan,
      );
      this.#context.sysctl.writeAll(host, sysctls);
      if (routing) syncPolicyRouting(netlink, routing);
    });
  }

  /** Installs the routes, and then the rules that a restarted router would derive from them. */
  configure(plan = planFor(this.#n), more: Partial<HostRulesetInput> = {}): void {
    const n = this.#n;
    const bridgeAddresses = overlayCidrs(n, 1);
    this.syncRoutes(plan);
    const input: HostRulesetInput = {
      ...{ bridge: 'weave', bridgeMac: this.#mac, bridgeAddresses, meshPort: 6783, routerUid: 0 },
      ...{
        apiPorts: [],
        localBridges: [],
        lanBridgeIndexes: [],
        neighbours: [],
        trustedSubnets: [],
      },
      ...{ usesNat: true, usesConntrack: true, hasConntrackLabels: true, canUntrackVxlan: false },
      ...{ dnsPort: null, dnsRedirect: null, hasNetworkPolicies: true, isKubernetesNode: true },
      enabledForwarding: { globalSwitch: '1', links: [] },
      exposures: bridgeAddresses.map((cidr) => ({ cidr, masquerade: true, open: false })),
      otherAddresses: [
        ...FAMILIES.map((family) => addressOf(n, family)),
        parseIp(`100.64.0.${n}`),
      ].map(toHostCidr),
      containerBridges: DOCKER_BRIDGES,
      unmasqueradedRanges: FAMILIES.map(
        (family) => `${overlayIp(n, 1, family)}-${overlayIp(n, 9, family)}`,
      ),
      lans: NO_ROUTED_LAN_SUBNETS,
      nodes: readRoutedNodes(this.#context),
      ...more,
    };
    this.#lab.nft(
      this.netns,
      renderTablesScript([buildHostTable(input), buildBridgeTable(input, [])]),
    );
  }
}

e2e(
  "a pod's connections to other nodes use the overlay, and keep their source",
  ['busybox', 'socat', 'tcpdump'],
  async (lab, t) => {
    const switches = { underlay: lab.addNetns('underlay'), overlay: lab.addNetns('overlay') };
    addLan(lab, switches.underlay, Object.values(NETWORKS));
    addLan(lab, switches.overlay, []);
    const nodes = NUMBERS.map((n) => new TestNode(lab, n, switches));
    const [first, second] = nodes as [TestNode, TestNode];
    for (const node of nodes) node.configure();
    /** Returns the server's name and the client's address, or an empty string without an answer. */
    const ask = async (netns: string, address: string, port = WEB_PORT): Promise<string> => {
      const from = (argv: readonly string[]) => lab.exec(netns, argv);
      // A connection that starts before a repair must last until its SYN is sent again.
      const { by, client } = await queryWebServer(from, address, port, LIMIT_MS / 1000);
      return by === '' ? '' : `${by.slice(MARKER.length)} ${client}`;
    };
    const readable = (work: () => Promise<void>) =>
      captureReadable(lab, switches.underlay, '198.51.100.255', work);
    for (const n of NUMBERS) {
      for (const family of FAMILIES)
        await waitFor(
          `pod ${n}`,
          LIMIT_MS,
          async () => (await ask(second.netns, overlayIp(n, 2, family))) !== '',
        );
    }
    const expectAllPaths = async (sourceOf: (family: Family) => Ip, atPod = sourceOf) => {
      const seen = await readable(async () => {
        for (const family of FAMILIES) {
          const [to, source] = [addressOf(2, family), sourceOf(family)];
          assert.equal(await ask(first.pod, to), `node2 ${source}`);
          assert.equal(await ask(first.pod, SERVICE[family], 80), `node2 ${source}`);
          assert.equal(await ask(first.pod, to, PORTS.ownPod), `pod2 ${atPod(family)}`);
          assert.equal(await ask(first.pod, to, PORTS.thirdPod), `pod3 ${overlayIp(2, 1, family)}`);
          assert.equal(await ask(first.pod, to, PORTS.thirdNode), `node3 ${to}`);
          // The first size needs fragments only on the overlay.
          for (const size of ['1400', '3000']) {
            const ping = [
              'ping',
              '-c1',
              '-W5',
              '-Mdont',
              '-s',
              size,
              '-p',
              Buffer.from(`${MARKER}ping`).toString('hex'),
              to,
            ];
            assert.equal((await lab.exec(first.pod, ping)).code, 0, `${size} bytes to ${to}`);
          }
        }
      });
      assert.deepEqual(seen, []);
    };
    const expectUnderlay = async (netns: string) => {
      const seen = await readable(async () =>
        assert.equal(await ask(netns, addressOf(2, 4)), `node2 ${addressOf(1, 4)}`),
      );
      assert.deepEqual(seen, ['cgi-bin/who', `${MARKER}node2`]);
    };

    await t.test('every kind of destination, in both families', () =>
      expectAllPaths((family) => addressOf(1, family)),
    );
    await t.test("a gateway pod's clients reach another node through the overlay too", async () => {
      for (const family of FAMILIES) {
        const client = formatCidr(toHostCidr(parseIp(family === 4 ? '10.8.0.5' : 'fd00:8::5')));
        const [to, gateway] = [addressOf(2, family), overlayIp(1, 1, family)];
        const route = `${to} via ${gateway} src ${client.split('/')[0]}`;
        lab.ip(first.netns, [`route add ${client} via ${overlayIp(1, 2, family)}`]);
        lab.ip(first.pod, [
          `addr add ${client} dev eth0${family === 6 ? ' nodad' : ''}`,
          `route add ${route}`,
        ]);
        const seen = await readable(async () =>
          assert.equal(await ask(first.pod, to), `node2 ${addressOf(1, family)}`),
        );
        assert.deepEqual(seen, []);
        lab.ip(first.pod, [`route del ${route}`, `addr del ${client} dev eth0`]);
      }
    });
    await t.test('a connection that starts before a repair waits for it', async () => {
      const damages = [
        'ip link del vethwe-node-tx',
        'for f in 4 6; do ip -$f rule del table 22361; ip -$f rule del table 22362; done',
      ];
      const countSyns = async (): Promise<number> => {
        const { stdout } = await lab.exec(first.pod, ['ss', '-Htn', 'state', 'syn-sent']);
        return stdout.split('\n').filter(Boolean).length;
      };
      for (const damage of damages) {
        assert.equal((await lab.exec(first.netns, ['sh', '-ec', damage])).code, 0);
        const seen = await readable(async () => {
          let hasEnded = false;
          const answers = Promise.all(
            FAMILIES.flatMap((family) => [
              ask(first.pod, addressOf(2, family)),
              ask(first.pod, SERVICE[family], 80),
            ]),
          ).finally(() => {
            hasEnded = true;
          });
          await waitFor('the SYNs', LIMIT_MS, async () => hasEnded || (await countSyns()) === 4);
          first.syncRoutes();
          const expected = FAMILIES.flatMap((family) =>
            Array(2).fill(`node2 ${addressOf(1, family)}`),
          );
          assert.deepEqual(await answers, expected, damage);
        });
        assert.deepEqual(seen, [], damage);
      }
    });
    await t.test("wg-quick's default route takes none of these connections", async () => {
      const inBothFamilies = async (commands: readonly string[]) => {
        const script = commands.flatMap((text) => FAMILIES.map((it) => `ip -${it} ${text}`));
        for (const { netns } of [first, second])
          assert.equal((await lab.exec(netns, ['sh', '-ec', script.join(';')])).code, 0);
      };
      for (const { netns } of [first, second])
        lab.ip(netns, listTunnelCommands('wg0', '10.8.0.2/32'));
      await inBothFamilies(listWgQuickCommands());
      for (const node of [first, second]) node.configure();
      await expectAllPaths((family) => addressOf(1, family));
      await inBothFamilies(WG_QUICK_DOWN);
      for (const { netns } of [first, second]) lab.ip(netns, ['link del wg0']);
    });
    await t.test("a node's address on Tailscale is reached through Tailscale", async () => {
      const tailnetIp = (n: number): Ip => parseIp(`100.64.0.${n}`);
      const socket = (n: number): string => join(lab.folder, `tunnel${n}`);
      for (const [node, n, other] of [
        [first, 1, 2],
        [second, 2, 1],
      ] as const) {
        lab.ip(node.netns, listTunnelCommands('tailscale0', `${tailnetIp(n)}/32`));
        lab.ip(node.netns, listTailscaleCommands([tailnetIp(other)]));
        lab.nft(
          node.netns,
          `table ip tailscale { chain in { type filter hook input priority 0
            iifname != { lo, tailscale0 } ip saddr 100.64.0.0/10 drop; }; }`,
        );
        // socat would exit if it had to send a router solicitation before its peer has started.
        lab.sysctl(node.netns, 'net/ipv6/conf/tailscale0/disable_ipv6', '1');
        const ends = [
          'TUN,tun-name=tailscale0,iff-no-pi,iff-up',
          `UNIX-SENDTO:${socket(other)},bind=${socket(n)}`,
        ];
        lab.start(node.netns, ['socat', ...ends], { label: `tunnel${n}` });
        const { routes, sources } = planFor(n);
        const route = { address: tailnetIp(other), via: overlayIp(other, 1, 4) };
        node.configure({ routes: [...routes, route], sources: [tailnetIp(n), ...sources] });
      }
      await waitFor('the tunnel', LIMIT_MS, () => [1, 2].map(socket).every(existsSync));
      const seen = await readable(async () => {
        assert.equal(await ask(first.pod, tailnetIp(2)), `node2 ${tailnetIp(1)}`);
        assert.equal(await ask(first.pod, addressOf(2, 4)), `node2 ${addressOf(1, 4)}`);
        // Without its route, the address is reached through the overlay, and not on the underlay.
        lab.ip(first.netns, ['route flush table 52']);
        assert.equal(await ask(first.pod, tailnetIp(2)), `node2 ${addressOf(1, 4)}`);
      });
      assert.deepEqual(seen, []);
      for (const node of [first, second]) {
        lab.ip(node.netns, [...TAILSCALE_DOWN, 'addr flush dev tailscale0']);
        node.configure();
      }
    });
    await t.test("a node's own connections stay on the underlay", () =>
      expectUnderlay(first.netns),
    );
    await t.test('a node without a unique address sends from its bridge address', () => {
      first.configure({ ...planFor(1), sources: [] }, { hasConntrackLabels: false });
      return expectAllPaths(
        (family) => overlayIp(1, 1, family),
        (family) => overlayIp(2, 1, family),
      );
    });
    await t.test(
      'a node without a route, or in a trusted subnet, is reached on the underlay',
      async () => {
        first.configure(planFor(1, [3]));
        await expectUnderlay(first.pod);
        first.configure(planFor(1), { trustedSubnets: [parseCidr('198.51.100.0/24')] });
        await expectUnderlay(first.pod);
      },
    );
    await t.test(
      'an address is unreachable if it is refused, or its gateway is unusable',
      async () => {
        for (const family of FAMILIES) {
          const address = addressOf(2, family);
          const broadcast = parseIp(family === 4 ? '10.32.255.255' : 'fd00::a20:0');
          for (const via of [null, overlayIp(1, 1, family), broadcast]) {
            first.configure({ sources: [], routes: [{ address, via }] });
            const list = [
              'ip',
              `-${family}`,
              'route',
              'show',
              'table',
              'all',
              'type',
              'unreachable',
              address,
            ];
            assert.notEqual((await lab.exec(first.netns, list)).stdout, '', `via ${via}`);
          }
          const { stdout } = await lab.exec(first.pod, ['ping', '-c1', '-W5', address]);
          assert.match(stdout, /unreachable/i);
        }
      },
    );
    await t.test(
      'a node that does not know the client yet does not reply on the underlay',
      async () => {
        first.configure();
        second.configure(planFor(2, [3]));
        lab.sysctl(second.netns, 'net/ipv4/conf/all/rp_filter', '0');
        const ping = await lab.exec(first.pod, ['ping', '-c1', '-W0.3', addressOf(2, 4)]);
        assert.equal(ping.code, 1);
        const { stdout } = await lab.exec(second.netns, [
          'nft',
          'list',
          'counter',
          'inet',
          'weave',
          'node-leak',
        ]);
        assert.match(stdout, /packets 1 /);
      },
    );
  },
);
