/**
 * Tests the fixes that Weave Net suggests. Each fix has either a scenario that causes the fault or
 * a reason why it has none. The test runs the suggested commands exactly as printed, and checks
 * that both hosts are healthy again. Scenarios are distributed across several host pairs.
 *
 *   host1 192.0.2.1 ──┐
 *   host2 192.0.2.2 ──┼── switch
 *   hostn 192.0.2.n ──┘
 */

import type { TestContext } from 'node:test';
import type { FirewallKind } from '../../cli/doctor/firewall-checks.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { CONNECTION_ERRORS, type ConnectionError } from '../../lib/health/connection-problems.ts';
import { e2e } from './e2e.ts';
import type { Host } from './lab/host.ts';
import { switchedHosts } from './lab/topologies.ts';
import { NEAR } from './lab/underlay.ts';
import { WholeHost } from './lab/whole-host.ts';
import { waitFor } from './wait.ts';

const PAIRS = 2;
const DEADLINE_MS = 15_000;
/** Polling interval. It is long because each poll spawns processes. */
const POLL_INTERVAL_MS = 1_000;

interface HostPair {
  readonly here: WholeHost;
  readonly there: WholeHost;
  /** Address of `there`. */
  readonly target: string;
  /** Nickname of `here`. */
  readonly nickname: string;
}

interface Scenario {
  /** Causes the fault. Beforehand, both hosts are healthy and `here` is connected to `there`. */
  readonly inject: (hostPair: HostPair) => Promise<unknown>;
  /** The expected `weave doctor` finding, if the scenario is not named after its code or error. */
  readonly expectedFinding?: RegExp;
  /**
   * Whether the finding only appears when `weave doctor` is given the other host as an argument.
   */
  readonly needsTarget?: boolean;
  /** Whether to follow the second alternative of a fix that offers two. */
  readonly isOtherCase?: boolean;
  /** The host on which to run the suggested commands. */
  readonly on?: 'here' | 'there';
  /** Performs the manual steps of the fix, such as choosing a value or stopping a process. */
  readonly rest?: (hostPair: HostPair, output: string) => Promise<unknown>;
  /** Cleans up anything that the scenario leaves behind after the fix. */
  readonly cleanUp?: (hostPair: HostPair) => Promise<unknown>;
  /**
   * Whether the scenario runs without recreating the network. Such scenarios run in `e2e/`, and the
   * rest in `boot/`.
   */
  readonly isCheap?: boolean;
}

const PASSWORD = '--password=the-network-of-this-test';
const reset = async ({ here, there }: HostPair, ...scripts: string[]): Promise<void> => {
  await Promise.all(
    [here, there].map((host, index) =>
      host.ok(`weave reset --force --yes; rm -rf /etc/weave; ufw --force reset; nft flush ruleset
        ip route flush type unreachable
        ! [ -e /run/other ] || { kill $(cat /run/other) || true; rm /run/other; }
        ${scripts[index] ?? ''}`),
    ),
  );
};
/**
 * Returns a step that resets both hosts and relaunches them with these options, with `here`
 * dialling `there`.
 */
const relaunch =
  (ours: string, theirs: string, ...scripts: string[]) =>
  async (hostPair: HostPair): Promise<void> => {
    await reset(hostPair, ...scripts);
    await hostPair.there.ok(`weave launch ${theirs}`);
    // Ignore the exit code, because the launch may fail if the other host rejects the connection.
    await hostPair.here.type(`weave launch ${ours} ${hostPair.target}`);
  };
const together = relaunch(PASSWORD, PASSWORD);
/** Returns a shell command that starts an unrelated HTTP server and waits until it is listening. */
const listen = (port: number, address = '0.0.0.0'): string =>
  `nohup node -e 'require("node:http").createServer((_, r) => r.end("x")).listen(${port}, "${address}")' \
    >/dev/null 2>&1 & echo $! >/run/other
  until ss -Hlnt sport = :${port} | grep -q .; do sleep 0.1; done;`;
const killRouter = 'kill -9 $(ss -Hlntp sport = :6783 | grep -om1 "pid=[0-9]*" | tr -d pid=)';
const stopOther = 'kill $(cat /run/other); rm /run/other;';
const stopNamed = (output: string): string =>
  `kill ${/pid=(\d+)/.exec(output)?.[1]}; rm /run/other`;
const ufw = (...opened: string[]): string =>
  `${opened.map((port) => `ufw allow ${port}; `).join('')}ufw --force enable`;
/**
 * Disables conntrack for the data port. Otherwise a host's outgoing datagrams would open its
 * firewall to the peer.
 */
const STATELESS = `nft 'table ip stateless { chain pre {
  type filter hook prerouting priority -300; udp dport 6783 notrack; }; }'`;
/**
 * Routes workload traffic through a separate uplink with a policy rule, which reverse-path checks
 * don't take into account.
 */
const ownUplink = `sysctl -w net.ipv4.ip_forward=1
  ip link add uplink type bridge; ip link set uplink up; ip address add 198.51.100.1/24 dev uplink
  ip neighbour add 198.51.100.9 lladdr 02:00:00:00:00:09 dev uplink nud permanent
  ip route add default via 198.51.100.9 dev uplink table 100
  ip rule add iif weave lookup 100 priority 50; ip route add default dev eth0;`;
const noUplink = 'ip rule delete priority 50; ip link delete uplink; ip route delete default';
/** Runs the ufw commands in the output of `weave doctor`. */
const pasteFirewallFixes = (host: WholeHost, output: string): Promise<unknown> =>
  host.ok(output.match(/(?<=-> )ufw .*/g)?.join('\n') ?? 'echo doctor found no firewall; false');
const toService = /blocks connections from the overlay to TCP port 8000/;

type Remedies = Readonly<Record<string, Scenario | string>> &
  Readonly<Record<ConnectionError | FirewallKind, Scenario | string>>;

/**
 * The scenario for each fix, or a string that explains why there is none. The type requires an
 * entry for every connection error and every kind of firewall.
 */
const REMEDIES: Remedies = {
  'no-tun': 'the tun module is shared with the machine that runs the tests',
  'no-router': { inject: ({ here }) => here.ok('weave stop'), isCheap: true },
  'port-taken': {
    expectedFinding: /another program is using port 6783/,
    inject: ({ here }) => here.ok(`weave stop; ${listen(6783)}`),
    rest: ({ here }, output) => here.ok(`${stopNamed(output)}; weave launch`),
  },
  'config-invalid': {
    inject: ({ here }) =>
      here.ok("mkdir -p /etc/weave; echo 'mtu: banana' >>/etc/weave/weave.yaml"),
    expectedFinding: /next start of the router will fail: .*mtu/,
    rest: ({ here }) => here.ok('sed -i /banana/d /etc/weave/weave.yaml'),
    isCheap: true,
  },
  'version-differs': 'it needs systemd; boot/package runs this fix',
  'not-at-boot': 'it needs systemd; boot/package runs this fix',
  'outside-service': 'it needs systemd; boot/package runs this fix',
  'upgrade-failed': 'it needs systemd; boot/package runs this fix',
  'not-root': 'the fix is just to use `sudo`',
  'forwarding-off': {
    expectedFinding: /IP forwarding is disabled, so workloads cannot reach other networks/,
    inject: ({ here, target }) =>
      here.ok(`ip route add default via ${target}; sysctl -w net.ipv4.ip_forward=0`),
    cleanUp: ({ here }) => here.ok('ip route del default'),
    isCheap: true,
  },
  'self-test-failed': 'the suggested commands are only diagnostic',
  'path-mtu': 'it needs a reboot; boot/reboot runs this fix',
  'pod-path-mtu': 'it needs a Kubernetes cluster',
  'node-address-ambiguous': 'it needs a Kubernetes cluster, and the user must renumber a LAN',
  'pod-range-differs': 'it needs a Kubernetes cluster; cluster/install runs this fix',
  'secret-missing': 'it needs a Kubernetes cluster; cluster/members runs this fix',
  'node-replaced': 'the fix requires an operator who knows which machine is the right one',
  'vm-port-restricted': 'e2e/machines/protection runs this fix',
  'vm-unreachable': 'e2e/machines/protection runs this fix',
  'dhcp-unavailable': 'e2e/machines/protection runs this fix',
  'tcp-econnrefused': {
    inject: ({ there }) => there.ok(killRouter),
    on: 'there',
  },
  'tcp-etimedout': {
    inject: relaunch(PASSWORD, PASSWORD, '', ufw()),
    on: 'there',
    rest: ({ there }, output) => pasteFirewallFixes(there, output),
  },
  'router-silent': 'the suggested command is only diagnostic; e2e/router/doctor covers the fault',
  'tcp-ehostunreach': {
    inject: (hostPair) =>
      relaunch(PASSWORD, PASSWORD, `ip route add unreachable ${hostPair.target}`)(hostPair),
    rest: ({ here, target }) => here.ok(`ip route del unreachable ${target}`),
  },
  'data-path-lost': {
    // The finding lasts ten seconds, which a doctor that has started too early can miss. The
    // pings make the router probe the link, which it does only every 25 to 40 s on an idle one.
    inject: ({ here, target }) =>
      here.ok(`ip route add unreachable ${target}
        timeout 30 sh -c 'until weave status connections | grep -q pending; do
          ping -b -c 1 -W 1 -I weave 255.255.255.255 || true; done'`),
    rest: ({ here, target }) => here.ok(`ip route del unreachable ${target}`),
    isCheap: true,
  },
  'tcp-overlay-address': "only the user knows the peer's underlay address",
  unresolvable: { inject: relaunch(`${PASSWORD} no-such-host.invalid:7000`, PASSWORD) },
  'lookup-failed': 'it is what `unresolvable` shows on a host that reaches no name server',
  'no-such-host': {
    inject: ({ here, target }) =>
      here.ok(`echo ${target} gone >> /etc/hosts; weave connect gone:7000`),
    expectedFinding: /no router is running on that host/,
    isOtherCase: true,
    isCheap: true,
  },
  'not-weave': {
    inject: async (hostPair) => {
      await reset(hostPair, '', listen(6783));
      await hostPair.here.type(`weave launch ${PASSWORD} ${hostPair.target}`);
    },
    on: 'there',
    rest: ({ there }) => there.ok(`${stopOther} weave launch ${PASSWORD}`),
  },
  'poor-link': 'e2e/overlay/tcp-fallback runs the fix for throttled UDP; the rest only measures',
  'force-tcp-ineffective':
    'it needs a third host or a decision; sim/paths/forced-tcp covers the fix',
  'traffic-limited': 'the fix is a change to the sending application',
  'rule-unmatched': 'only the author of the rule knows which target was intended',
  'rule-across-subnets': "the fix is a change to the application's networks",
  'rule-bypassed': 'the cause is unknown, so the commands only help to find it',
  'not-connected': {
    expectedFinding: /a Weave router responds, but this host is not connected to it/,
    inject: async (hostPair) => {
      await reset(hostPair);
      // Without --no-expose, both hosts would get the same address and warn about the resulting
      // change for minutes.
      await hostPair.here.ok(`weave launch ${PASSWORD} --no-expose`);
      await hostPair.there.ok(`weave launch ${PASSWORD}`);
    },
    needsTarget: true,
  },
  namesake: 'the fault takes minutes to appear; unit/api/host-health covers it',
  'no-datagrams': {
    // A router that is limited to the protocol of Weave Net 2 does not fall back to TCP.
    inject: relaunch(
      `${PASSWORD} --max-protocol-version=2`,
      PASSWORD,
      '',
      `${STATELESS}; ${ufw('6783/tcp')}`,
    ),
    on: 'there',
    rest: ({ there }, output) => pasteFirewallFixes(there, output),
    cleanUp: together,
  },
  'over-tcp': {
    inject: relaunch(PASSWORD, PASSWORD, '', `${STATELESS}; ${ufw('6783/tcp')}`),
    on: 'there',
    rest: ({ there }, output) => pasteFirewallFixes(there, output),
  },
  'addresses-first': 'the fault clears automatically, and the commands are only diagnostic',
  'wrong-password': { inject: relaunch('--password=a-first-password', '--password=a-second-one') },
  'password-only-remote': { inject: relaunch('--password-file=', PASSWORD) },
  'password-only-local': { inject: relaunch(PASSWORD, '--password-file=') },
  removed: {
    inject: async (hostPair) => {
      // An earlier scenario may have left `there` a worker.
      await together(hostPair);
      await hostPair.there.ok(`weave remove --yes ${hostPair.nickname}`);
    },
    cleanUp: together,
  },
  'new-password': {
    inject: async (hostPair) => {
      const { here, there, target } = hostPair;
      await together(hostPair);
      await here.ok('weave reset --force; rm -rf /etc/weave');
      await there.ok('weave password rotate --yes');
      await here.type(`weave launch ${PASSWORD} ${target}`);
    },
  },
  'missed-password': 'it needs a third host; its fix is the same as for `password-only-local`',
  'no-certificate': 'its fix is the same as for `removed`',
  'name-held': 'its fix is the same as for `removed`',
  'peer-uncertified': 'its fix is the same as for `password-only-local`',
  'peer-name-held': 'its fix is the same as for `password-only-local`',
  'other-ca': 'e2e/mesh/remove follows this fix',
  'legacy-needs-admin': 'it needs a Weave Net 2 router',
  'legacy-over-ipv6': 'it needs a Weave Net 2 router',
  'name-collision': 'it needs a Weave Net 2 router',
  'no-common-cipher': {
    inject: relaunch(`${PASSWORD} --cipher=nacl`, `${PASSWORD} --cipher=aes-256-gcm`),
    rest: together,
  },
  'version-mismatch': {
    inject: relaunch(
      `${PASSWORD} --min-protocol-version=3`,
      `${PASSWORD} --max-protocol-version=2`,
    ),
    rest: together,
  },
  'connected-to-self': '`weave doctor` ignores it, because all hosts may share one peer list',
  'no-owners': {
    inject: async (hostPair) => {
      await reset(hostPair);
      // IPAM consensus starts when the host requests its own address.
      await hostPair.here.ok(`weave launch ${PASSWORD} --ipalloc-init=consensus=3`);
    },
    expectedFinding: /allocation range has not been divided among peers yet/,
    rest: together,
  },
  'cut-off': 'the suggested commands are only diagnostic; sim/ipam/golden covers the fault',
  'owner-gone': 'the fault takes minutes to appear; sim/ipam/arrival runs this fix',
  'none-free': 'the fix requires an operator who knows the workloads',
  'few-free': 'the fix takes minutes to be allowed; unit/ipam/blocks runs it',
  'ring-full': 'the fault requires forged gossip, which unit/ipam/healing sends',
  'ranges-differ': {
    inject: relaunch(`${PASSWORD} --ipalloc-range=10.50.0.0/16`, PASSWORD),
    expectedFinding: /unable to synchronise IPAM state with/,
  },
  'address-conflict': 'it needs a network partition; e2e/ipam/mesh covers the fault',
  'strict-routes': {
    inject: ({ here }) => here.ok(`${ownUplink} sysctl -w net.ipv4.conf.all.rp_filter=1`),
    expectedFinding: /blocks .*strict reverse-path filter/,
    cleanUp: ({ here }) => here.ok(noUplink),
    isCheap: true,
  },
  firewalld: 'it needs systemd; boot/manual runs this fix',
  ufw: {
    inject: ({ here }) => here.ok(`${listen(8000)} ${ufw('6783')}`),
    expectedFinding: toService,
    cleanUp: ({ here }) => here.ok(`${stopOther} ufw --force reset`),
    isCheap: true,
  },
  iptables: {
    inject: ({ here }) =>
      here.ok(`${listen(8000)} iptables-nft -A INPUT -i weave -p tcp --dport 8000 -j DROP`),
    expectedFinding: toService,
    cleanUp: ({ here }) => here.ok(`${stopOther} iptables-nft -F INPUT`),
    isCheap: true,
  },
  ip6tables: {
    inject: ({ here }) =>
      here.ok(`${listen(8000, '::')} ip6tables-nft -A INPUT -i weave -p tcp --dport 8000 -j DROP`),
    expectedFinding: /TCP port 8000 of this host over IPv6/,
    cleanUp: ({ here }) => here.ok(`${stopOther} ip6tables-nft -F INPUT`),
    isCheap: true,
  },
  // In the prerouting hook, rules cannot match on the output interface.
  nft: {
    inject: ({ here }) =>
      here.ok(`${ownUplink} nft 'table inet strict { chain pre {
        type filter hook prerouting priority 10; fib saddr . iif oif missing drop; }; }'`),
    expectedFinding: /blocks .*fib saddr/,
    cleanUp: ({ here }) => here.ok(`nft delete table inet strict; ${noUplink}`),
    isCheap: true,
  },
};

async function findingsOn(host: WholeHost, about = ''): Promise<readonly Problem[]> {
  const { output } = await host.type(`weave doctor --output=json ${about} 2>/dev/null`);
  const { problems, passed } = JSON.parse(output) as Record<'problems' | 'passed', Problem[]>;
  return [...problems, ...passed];
}

/** Returns true if both hosts are healthy and connected, and otherwise throws with the findings. */
async function isHealthy({ here, there }: HostPair): Promise<boolean> {
  for (const host of [here, there]) {
    const findings = await findingsOn(host);
    const isConnected = findings.some(({ message }) => message.startsWith('1 of 1 other hosts'));
    const problems = findings.filter(({ severity }) => severity !== 'ok');
    if (problems.length > 0 || !isConnected) {
      throw new Error(JSON.stringify(problems.length > 0 ? problems : findings));
    }
  }
  return true;
}

/** Runs the commands in a suggested fix and returns their output. */
async function applyFix(
  { code, fix: suggested }: Problem,
  hostPair: HostPair,
  scenario: Scenario,
): Promise<string> {
  const { text: fix = '', command = null } = suggested ?? {};
  // A firewall rule that needs the operator's decision is advised as text only.
  const pasted = code.startsWith('firewall-') ? fix : command;
  const { here, there } = hostPair;
  const { on = 'here', isOtherCase = false } = scenario;
  const join = /'(weave [^']+)' and the printed command on (th(?:is|e other)\b)?/.exec(fix);
  if (join !== null) {
    const [old, newcomer] = join[2] === undefined ? [here, there] : [there, here];
    const line = await old.ok('weave join-token 2>/dev/null');
    await newcomer.ok(join[1] as string);
    return await newcomer.ok(line);
  }
  const advice = fix.split('; if that host no longer exists')[isOtherCase ? 1 : 0] ?? '';
  const quoted = [...advice.matchAll(/(?<=^|[ (])'([^']+)'/g)].map(
    ([, command]) => command as string,
  );
  // Skip commands that contain a placeholder such as HOST.
  const commands =
    pasted !== null ? [pasted] : quoted.filter((command) => !/[A-Z]{4}/.test(command));
  let output = '';
  for (const next of commands) output += (await hostPair[on].type(next)).output;
  return output;
}

async function runScenario(name: string, scenario: Scenario, hostPair: HostPair): Promise<void> {
  const { inject, expectedFinding, needsTarget = false, rest, cleanUp } = scenario;
  await inject(hostPair);
  const explanation = CONNECTION_ERRORS[name as ConnectionError] as { message: string } | undefined;
  const isExpected = ({ code, message }: Problem): boolean =>
    expectedFinding?.test(message) ??
    (explanation ? message.includes(explanation.message) : code === name);
  const poll = () => findingsOn(hostPair.here, needsTarget ? hostPair.target : '');
  const find = async (): Promise<Problem> => {
    const findings = await poll();
    const found = findings.find(isExpected);
    if (found === undefined) throw new Error(JSON.stringify(findings));
    return found;
  };
  const finding = await waitFor(`finding for ${name}`, DEADLINE_MS, find, POLL_INTERVAL_MS);
  const { severity, fix } = finding;
  const output = await applyFix(finding, hostPair, scenario);
  const isRepaired = async (): Promise<boolean> => {
    // `isHealthy` ignores informational findings, so check separately that this one has gone.
    if (severity === 'ok' && (await poll()).some(isExpected))
      throw new Error('weave doctor still reports the finding');
    return await isHealthy(hostPair);
  };
  await rest?.(hostPair, output);
  await waitFor(`repair by ${fix?.text}: ${output}`, DEADLINE_MS, isRepaired, POLL_INTERVAL_MS);
  await cleanUp?.(hostPair);
}

async function bootPair(hosts: readonly Host[], names: Readonly<Record<string, string>>) {
  const [here, there] = await Promise.all(hosts.map((host) => WholeHost.boot(host, names)));
  const nickname = hosts[0]?.nickname;
  const target = hosts[1]?.address;
  return { here, there, nickname, target } as HostPair;
}

/** Defines the test that runs every scenario whose `isCheap` flag matches the argument. */
export function testSuggestedFixes(isCheap: boolean): void {
  e2e(
    'running the fix that weave doctor suggests resolves the fault',
    ['ufw', 'ss', 'iptables'],
    async (lab, t) => {
      const { hosts } = switchedHosts(lab, 2 * PAIRS, {
        network: { ...NEAR, ipv4: '192.0.2.' },
        underlay: '4',
      });
      const names = Object.fromEntries(hosts.map(({ nickname, address }) => [nickname, address]));
      const scenarios = Object.entries(REMEDIES).flatMap(([name, scenario]) =>
        typeof scenario === 'string' || (scenario.isCheap ?? false) !== isCheap
          ? []
          : [{ name, scenario }],
      );
      const perform = async (pair: readonly Host[], all: TestContext): Promise<void> => {
        const hostPair = await bootPair(pair, names);
        // A scenario that passes leaves the network healthy, so only relaunch after a failure.
        let isReady = false;
        for (let next = scenarios.shift(); next !== undefined; next = scenarios.shift()) {
          const { name, scenario } = next;
          await all.test(name, async () => {
            if (!isReady) {
              await together(hostPair);
              await waitFor(
                'healthy network',
                DEADLINE_MS,
                () => isHealthy(hostPair),
                POLL_INTERVAL_MS,
              );
            }
            isReady = false;
            await runScenario(name, scenario, hostPair);
            isReady = true;
          });
        }
      };
      await t.test('fault scenarios', { concurrency: PAIRS }, async (all) => {
        await Promise.all([hosts.slice(0, 2), hosts.slice(2)].map((pair) => perform(pair, all)));
      });
    },
  );
}
