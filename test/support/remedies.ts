/**
 * A row for each remedy that Weave Net prints: how its fault is made to happen, or why it can't
 * be. The remedy is pasted as it is printed. Afterwards the fault is gone, and both hosts are as
 * well as before. Several pairs share the stories.
 *
 *   host1 192.0.2.1 ──┐
 *   host2 192.0.2.2 ──┼── switch
 *   hostn 192.0.2.n ──┘
 */
import type { TestContext } from 'node:test';
import { type AddressFaultCode, type FaultCode, faultOf } from '../../api/faults.js';
import type { Finding } from '../../api/findings.js';
import type { Opening } from '../../cli/doctor/firewall-checks.js';
import { e2e } from './e2e.js';
import type { Host } from './lab/host.js';
import { switchedHosts } from './lab/topologies.js';
import { NEAR } from './lab/underlay.js';
import { WholeHost } from './lab/whole-host.js';
import { waitFor } from './wait.js';

const PAIRS = 2;
const DEADLINE_MS = 15_000;
/** Each look starts programs. */
const LOOK_INTERVAL_MS = 1_000;

interface Scene {
  readonly here: WholeHost;
  readonly there: WholeHost;
  /** Address of `there`. */
  readonly target: string;
  /** Of `here`. */
  readonly nickname: string;
}

interface Story {
  /** Before it, the two hosts are a network, and `here` calls `there`. */
  readonly happen: (scene: Scene) => Promise<unknown>;
  /** What `weave doctor` says of it, unless it is the sentence of the table. */
  readonly told?: RegExp;
  /** It is told to those who name the other host. */
  readonly isAsked?: boolean;
  /** Of a remedy for two cases, the second one applies. */
  readonly isOtherCase?: boolean;
  /** Where the quoted commands are to be pasted. */
  readonly on?: 'here' | 'there' | 'both';
  /** What the remedy leaves to people: to choose a value, to stop a program that was named. */
  readonly rest?: (scene: Scene, output: string) => Promise<unknown>;
  /** What the story leaves, but the remedy doesn't need to be gone. */
  readonly tidy?: (scene: Scene) => Promise<unknown>;
  /** Whether it needs no new network. Such rows run in `e2e/`, and the others in `boot/`. */
  readonly isCheap?: boolean;
}

const PASSWORD = '--password=the-network-of-this-test';
const reset = async ({ here, there }: Scene, ...scripts: string[]): Promise<void> => {
  await Promise.all(
    [here, there].map((host, index) =>
      host.ok(`weave reset --force; rm -rf /etc/weave; ufw --force reset; nft flush ruleset
        ip route flush type unreachable
        ! [ -e /run/other ] || { kill $(cat /run/other) || true; rm /run/other; }
        ${scripts[index] ?? ''}`),
    ),
  );
};
/** Both start anew with these options, and `here` calls. */
const relaunch =
  (ours: string, theirs: string, ...scripts: string[]) =>
  async (scene: Scene): Promise<void> => {
    await reset(scene, ...scripts);
    await scene.there.ok(`weave launch ${theirs}`);
    // Fails or warns if the other one refuses it.
    await scene.here.type(`weave launch ${ours} ${scene.target}`);
  };
const together = relaunch(PASSWORD, PASSWORD);
/** Another program, which answers once it is called. */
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
/** Otherwise a host's own datagrams open its firewall for those of the other one. */
const STATELESS = `nft 'table ip stateless { chain pre {
  type filter hook prerouting priority -300; udp dport 6783 notrack; }; }'`;
/** `there` has another program instead of a router. */
const otherProgram: Story = {
  happen: async (scene) => {
    await reset(scene, '', listen(6783));
    await scene.here.type(`weave launch ${PASSWORD} ${scene.target}`);
  },
  on: 'there',
};
/** Of workloads. The kernel and others forget it when they judge where answers come from. */
const ownUplink = `sysctl -w net.ipv4.ip_forward=1
  ip link add uplink type bridge; ip link set uplink up; ip address add 198.51.100.1/24 dev uplink
  ip neighbour add 198.51.100.9 lladdr 02:00:00:00:00:09 dev uplink nud permanent
  ip route add default via 198.51.100.9 dev uplink table 100
  ip rule add iif weave lookup 100 priority 50; ip route add default dev eth0;`;
const noUplink = 'ip rule delete priority 50; ip link delete uplink; ip route delete default';
const toService = /blocks connections from the overlay to TCP port 8000/;

export type Remedy = FaultCode | AddressFaultCode | Opening | 'ip6tables' | 'no-such-host';

/** The compiler wants a row for each; a string says why there is no story. */
const REMEDIES: Readonly<Record<Remedy, Story | string>> = {
  'no-tun': 'the module belongs to the kernel of this machine',
  'no-router': { happen: ({ here }) => here.ok('weave stop'), isCheap: true },
  'port-taken': {
    happen: ({ here }) => here.ok(`weave stop; ${listen(6783)}`),
    rest: ({ here }, output) => here.ok(`${stopNamed(output)}; weave launch`),
  },
  'not-root': 'it needs no test: `sudo` is not ours',
  'forwarding-off': {
    happen: ({ here, target }) =>
      here.ok(`ip route add default via ${target}; sysctl -w net.ipv4.ip_forward=0`),
    tidy: ({ here }) => here.ok('ip route del default'),
    isCheap: true,
  },
  'names-silent': 'it only looks',
  'path-mtu': 'e2e/router/doctor pastes it',
  'tcp-econnrefused': {
    happen: ({ there }) => there.ok(killRouter),
    on: 'there',
  },
  'tcp-etimedout': { happen: relaunch(PASSWORD, PASSWORD, '', ufw()), on: 'there' },
  'tcp-ehostunreach': {
    happen: (scene) =>
      relaunch(PASSWORD, PASSWORD, `ip route add unreachable ${scene.target}`)(scene),
    rest: ({ here, target }) => here.ok(`ip route del unreachable ${target}`),
  },
  'data-path-lost': {
    happen: ({ here, target }) => here.ok(`ip route add unreachable ${target}`),
    rest: ({ here, target }) => here.ok(`ip route del unreachable ${target}`),
    isCheap: true,
  },
  unresolvable: { happen: relaunch(`${PASSWORD} no-such-host.invalid:7000`, PASSWORD) },
  'no-such-host': {
    happen: ({ here, target }) =>
      here.ok(`echo ${target} gone >> /etc/hosts; weave connect gone:7000`),
    told: /no router is running there/,
    isOtherCase: true,
    isCheap: true,
  },
  'not-weave': {
    ...otherProgram,
    rest: ({ there }) => there.ok(`${stopOther} weave launch ${PASSWORD}`),
  },
  lossy: 'it only measures; e2e/router/doctor has the fault',
  slow: 'it only measures',
  'multicast-limit': 'it is for the authors of the program that sends',
  'multicast-copies': 'it only looks',
  'other-program': {
    ...otherProgram,
    isAsked: true,
    rest: ({ there }, output) => there.ok(`${stopNamed(output)}; weave launch ${PASSWORD}`),
  },
  'not-connected': {
    happen: async (scene) => {
      await reset(scene);
      // Or both would have the same address, and tell for minutes that one has changed.
      await scene.here.ok(`weave launch ${PASSWORD} --no-expose`);
      await scene.there.ok(`weave launch ${PASSWORD}`);
    },
    isAsked: true,
  },
  namesake: 'minutes must pass; unit/api/host-health has the fault',
  'no-datagrams': {
    happen: relaunch(PASSWORD, PASSWORD, '', `${STATELESS}; ${ufw('6783/tcp')}`),
    on: 'both',
  },
  'addresses-first': 'it ends by itself; the remedy only looks',
  'wrong-password': { happen: relaunch('--password=a-first-password', '--password=a-second-one') },
  'password-only-theirs': { happen: relaunch('--password-file=', PASSWORD) },
  'password-only-ours': { happen: relaunch(PASSWORD, '--password-file=') },
  removed: { happen: ({ there, nickname }) => there.ok(`weave remove --yes ${nickname}`) },
  'new-password': {
    happen: async (scene) => {
      const { here, there, target } = scene;
      await together(scene);
      await here.ok('weave reset --force; rm -rf /etc/weave');
      await there.ok('weave password rotate --yes');
      await here.type(`weave launch ${PASSWORD} ${target}`);
    },
  },
  'missed-password': 'it takes a third host; the remedy is that of password-only-ours',
  'original-over-ipv6': 'it takes a router of Weave Net 2',
  'name-collision': 'it takes a router of Weave Net 2',
  'no-common-cipher': {
    happen: relaunch(`${PASSWORD} --cipher=nacl`, `${PASSWORD} --cipher=aes-256-gcm`),
    rest: together,
  },
  'version-mismatch': {
    happen: relaunch(
      `${PASSWORD} --min-protocol-version=3`,
      `${PASSWORD} --max-protocol-version=2`,
    ),
    rest: together,
  },
  'connected-to-self': 'no fault for `weave doctor`: one list of peers may serve all hosts',
  'no-owners': {
    happen: async (scene) => {
      await reset(scene);
      // The vote begins when the host asks for its own address.
      await scene.here.ok(`weave launch ${PASSWORD} --ipalloc-init=consensus=3`);
    },
    told: /allocation range has not been divided among peers yet/,
    rest: together,
  },
  'not-told': 'it takes an observer, which only clusters have',
  'cut-off': 'the remedy only looks; sim/ipam-golden has the fault',
  'owner-gone': 'minutes must pass; sim/ipam-arrival pastes it',
  'none-free': 'it is for people who know their workloads',
  'range-disputed': 'it takes a router of Weave Net 2',
  'ranges-differ': {
    happen: relaunch(`${PASSWORD} --ipalloc-range=10.50.0.0/16`, PASSWORD),
    told: /unable to share the allocation range with/,
  },
  'used-twice': 'it takes a division; e2e/ipam/mesh has the fault',
  stranger: 'it is for people who know their workloads',
  'strict-routes': {
    happen: ({ here }) => here.ok(`${ownUplink} sysctl -w net.ipv4.conf.all.rp_filter=1`),
    told: /blocks .*strict reverse-path filter/,
    tidy: ({ here }) => here.ok(noUplink),
    isCheap: true,
  },
  firewalld: 'it needs systemd; boot/manual pastes it',
  ufw: {
    happen: ({ here }) => here.ok(`${listen(8000)} ${ufw('6783')}`),
    told: toService,
    tidy: ({ here }) => here.ok(`${stopOther} ufw --force reset`),
    isCheap: true,
  },
  iptables: {
    happen: ({ here }) =>
      here.ok(`${listen(8000)} iptables-nft -A INPUT -i weave -p tcp --dport 8000 -j DROP`),
    told: toService,
    tidy: ({ here }) => here.ok(`${stopOther} iptables-nft -F INPUT`),
    isCheap: true,
  },
  ip6tables: {
    happen: ({ here }) =>
      here.ok(`${listen(8000, '::')} ip6tables-nft -A INPUT -i weave -p tcp --dport 8000 -j DROP`),
    told: /TCP port 8000 of this host over IPv6/,
    tidy: ({ here }) => here.ok(`${stopOther} ip6tables-nft -F INPUT`),
    isCheap: true,
  },
  // There, no rule can name the interface to which a packet leads.
  nft: {
    happen: ({ here }) =>
      here.ok(`${ownUplink} nft 'table inet strict { chain pre {
        type filter hook prerouting priority 10; fib saddr . iif oif missing drop; }; }'`),
    told: /blocks .*fib saddr/,
    tidy: ({ here }) => here.ok(`nft delete table inet strict; ${noUplink}`),
    isCheap: true,
  },
};

async function findingsOn(host: WholeHost, about = ''): Promise<readonly Finding[]> {
  const { output } = await host.type(`weave doctor --output=json ${about} 2>/dev/null`);
  return (JSON.parse(output) as { findings: Finding[] }).findings;
}

/** Nothing is wrong on either host, and they are connected. */
async function isWell({ here, there }: Scene): Promise<boolean> {
  for (const host of [here, there]) {
    const findings = await findingsOn(host);
    const isConnected = findings.some(({ text }) => text.startsWith('1 of 1 other hosts'));
    const problems = findings.filter(({ state }) => state !== 'ok');
    if (problems.length > 0 || !isConnected) {
      throw new Error(JSON.stringify(problems.length > 0 ? problems : findings));
    }
  }
  return true;
}

/** Does what the remedy says. @returns what the commands print */
async function paste(fix: string, scene: Scene, story: Story): Promise<string> {
  const { here, there } = scene;
  const { on = 'here', isOtherCase = false } = story;
  const join = /'(weave [^']+)' and the printed command on (th(?:is|e other)\b)?/.exec(fix);
  if (join !== null) {
    const [old, newcomer] = join[2] === undefined ? [here, there] : [there, here];
    const line = await old.ok('weave join-token 2>/dev/null');
    await newcomer.ok(join[1] as string);
    return await newcomer.ok(line);
  }
  const advice = fix.split('; if that host no longer exists')[isOtherCase ? 1 : 0] ?? '';
  const quoted = [...advice.matchAll(/(?<=^|[ (])'([^']+)'/g)].map(([, one]) => one as string);
  const isCommand = /^(weave|ip|ufw|nft|sysctl|ip6?tables) /.test(fix);
  // Those with a word like HOST are for people.
  const commands = isCommand ? [fix] : quoted.filter((one) => !/[A-Z]{4}/.test(one));
  let output = '';
  for (const host of on === 'both' ? [here, there] : [scene[on]]) {
    for (const command of commands) output += (await host.type(command)).output;
  }
  return output;
}

async function play(name: string, story: Story, scene: Scene): Promise<void> {
  const { happen, told, isAsked = false, rest, tidy } = story;
  await happen(scene);
  const text = told ?? faultOf(name as FaultCode).text;
  const isIt = (one: Finding): boolean =>
    typeof text === 'string' ? one.text.includes(text) : text.test(one.text);
  const look = () => findingsOn(scene.here, isAsked ? scene.target : '');
  const find = async (): Promise<Finding> => {
    const findings = await look();
    const found = findings.find(isIt);
    if (found === undefined) throw new Error(JSON.stringify(findings));
    return found;
  };
  const { state, fix } = await waitFor(`word on ${name}`, DEADLINE_MS, find, LOOK_INTERVAL_MS);
  const output = await paste(fix ?? '', scene, story);
  const isRepaired = async (): Promise<boolean> => {
    // Of what is no fault, `isWell` says nothing.
    if (state === 'ok' && (await look()).some(isIt)) throw new Error('it is still told');
    return await isWell(scene);
  };
  await rest?.(scene, output);
  await waitFor(`repair by ${fix}: ${output}`, DEADLINE_MS, isRepaired, LOOK_INTERVAL_MS);
  await tidy?.(scene);
}

async function bootPair(hosts: readonly Host[], names: Readonly<Record<string, string>>) {
  const [here, there] = await Promise.all(hosts.map((host) => WholeHost.boot(host, names)));
  const [nickname, target] = [hosts[0]?.nickname, hosts[1]?.address];
  return { here, there, nickname, target } as Scene;
}

/** @param isCheap see `Story` */
export function playRemedies(isCheap: boolean): void {
  e2e('what a remedy says repairs its fault', ['ufw', 'ss', 'iptables'], async (lab, t) => {
    const { hosts } = switchedHosts(lab, 2 * PAIRS, {
      network: { ...NEAR, ipv4: '192.0.2.' },
      underlay: '4',
    });
    const names = Object.fromEntries(hosts.map(({ nickname, address }) => [nickname, address]));
    const stories = Object.entries(REMEDIES).flatMap(([name, story]) =>
      typeof story === 'string' || (story.isCheap ?? false) !== isCheap ? [] : [{ name, story }],
    );
    const perform = async (pair: readonly Host[], all: TestContext): Promise<void> => {
      const scene = await bootPair(pair, names);
      // Each story leaves a network that is well, unless it fails.
      let isReady = false;
      for (let next = stories.shift(); next !== undefined; next = stories.shift()) {
        const { name, story } = next;
        await all.test(name, async () => {
          if (!isReady) {
            await together(scene);
            await waitFor('a sound network', DEADLINE_MS, () => isWell(scene), LOOK_INTERVAL_MS);
          }
          isReady = false;
          await play(name, story, scene);
          isReady = true;
        });
      }
    };
    await t.test('stories', { concurrency: PAIRS }, async (all) => {
      await Promise.all([hosts.slice(0, 2), hosts.slice(2)].map((pair) => perform(pair, all)));
    });
  });
}
