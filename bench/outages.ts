/**
 * Measures how long traffic stops after the events of life on home lines. Weave Net and Nebula run
 * side by side on the same hosts, so both see each event at the same moment. The scenarios are
 * mostly idle, so they run concurrently, each on its own Internet. TEXT selects them by title.
 *
 *   npm run bench -- outages [--rounds N] [TEXT]
 */
import { spawnSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseProgramOptions } from '../lib/core/io/developer-tools.ts';
import { PASSWORD } from '../test/support/e2e.ts';
import type { Host } from '../test/support/lab/host.ts';
import { Lab } from '../test/support/lab/lab.ts';
import { Internet, type Site } from '../test/support/lab/sites.ts';
import { Workload } from '../test/support/lab/workload.ts';
import { runSync } from '../test/support/shell.ts';
import { PingStream } from '../test/support/traffic/ping-stream.ts';
import { waitFor } from '../test/support/wait.ts';
import { describeMachine, formatMachineSummary } from './machine.ts';
import { addBuiltProgramsToPath, buildNewestCompetitorRelease } from './newest.ts';
import { alignColumns } from './report/table.ts';
import { nebula } from './systems/nebula.ts';

const NEBULA_PORT = 4242;
const GOAL_MS = 2_000;
/** How long traffic is watched after an event. It exceeds the timeout of a stale TCP connection. */
const WATCH_MS = 70_000;
/** How long the overlays get to find their best paths before the first event. */
const SETTLE_MS = 20_000;
const START_DEADLINE_MS = 20_000;
/** The one-way delay of the cloud's line. */
const CLOUD_DELAY_MS = 15;

interface Setting {
  /** The host that sends pings, and the host that answers. */
  readonly pair: readonly [Host, Host];
  /** Causes the event. The gap is measured from its end, when the underlay allows traffic again. */
  readonly event: (publishName: (address: string) => void) => unknown;
}

interface Scenario {
  readonly title: string;
  /** Whether the sender's own address changes, which limits the gap to GOAL_MS. */
  readonly doesSenderMove?: boolean;
  /** Whether the event is permanent, so that it is measured only once. */
  readonly isFinal?: boolean;
  /** How long no traffic flows before the event. */
  readonly idleMs?: number;
  /** The number of cloud hosts. The others join the first one by its private address. */
  readonly cloudSize?: number;
  readonly build: (internet: Internet, cloud: Site) => Setting;
}

const newHomeAddress = (kind: 'strict' | 'lenient', sender: 'home' | 'cloud'): Scenario => ({
  title: `new address, ${kind} router, ${sender} sends`,
  doesSenderMove: sender === 'home',
  build(internet, cloud) {
    const home = internet.addSite(kind);
    const pair: Setting['pair'] =
      sender === 'home' ? [home.host, cloud.host] : [cloud.host, home.host];
    return { pair, event: () => home.changeAddress() };
  },
});

const SCENARIOS: readonly Scenario[] = [
  {
    title: 'idle LAN loses the Internet',
    isFinal: true,
    idleMs: 330_000,
    build(internet) {
      const home = internet.addSite('strict', { size: 2 });
      const event = async (): Promise<void> => {
        home.cutLine();
        await sleep(20_000);
      };
      return { pair: home.hosts as [Host, Host], event };
    },
  },
  newHomeAddress('strict', 'home'),
  newHomeAddress('lenient', 'home'),
  newHomeAddress('strict', 'cloud'),
  {
    ...newHomeAddress('strict', 'cloud'),
    title: 'new address while idle, cloud sends',
    idleMs: 90_000,
  },
  {
    title: 'new address, between two homes',
    doesSenderMove: true,
    build(internet) {
      const [home, other] = [internet.addSite('strict'), internet.addSite('strict')];
      return { pair: [home.host, other.host], event: () => home.changeAddress() };
    },
  },
  {
    // Traffic continues only if it was direct.
    title: 'two DS-Lite homes lose an IPv4 cloud',
    isFinal: true,
    build(internet, cloud) {
      const addHome = (): Host => internet.addSite('cgnat', { hasIpv6: true }).host;
      return { pair: [addHome(), addHome()], event: () => cloud.cutLine() };
    },
  },
  {
    title: 'the first of two cloud hosts dies',
    isFinal: true,
    cloudSize: 2,
    build: (internet, cloud) => ({
      pair: [internet.addSite('strict').host, cloud.hosts[1] as Host],
      event: () => internet.lab.ip(cloud.router, [`link set ${cloud.host.label} down`]),
    }),
  },
  {
    title: 'home router reboots for 70 s',
    build(internet, cloud) {
      const home = internet.addSite('strict');
      const event = async (): Promise<void> => {
        home.cutLine();
        await sleep(70_000);
        home.flushNat();
        home.restoreLine();
      };
      return { pair: [home.host, cloud.host], event };
    },
  },
  {
    title: 'cloud moves, DNS follows after 20 s',
    build: (internet, cloud) => ({
      pair: [internet.addSite('strict').host, cloud.host],
      async event(publishName) {
        const address = cloud.changeAddress();
        await sleep(20_000);
        publishName(address);
      },
    }),
  },
];

const nebulaAddress = ({ label }: Host): string => `172.29.0.${label.slice(1)}`;

/** Starts Nebula with the cloud host as its lighthouse and relay, and with hole punching. */
function startNebula(hosts: ReadonlySet<Host>, cloud: Host, cloudName: string): void {
  const { lab } = cloud;
  const [ca, caKey] = [join(lab.folder, 'ca.crt'), join(lab.folder, 'ca.key')];
  runSync(['nebula-cert', 'ca', '-name', 'bench', '-out-crt', ca, '-out-key', caKey]);
  const lighthouse = nebulaAddress(cloud);
  const any = [{ port: 'any', proto: 'any', host: 'any' }];
  for (const host of hosts) {
    const [cert, key] = [join(host.folder, 'nebula.crt'), join(host.folder, 'nebula.key')];
    runSync([
      ...['nebula-cert', 'sign', '-ca-crt', ca, '-ca-key', caKey, '-name', host.label],
      ...['-ip', `${nebulaAddress(host)}/24`, '-out-crt', cert, '-out-key', key],
    ]);
    const isCloud = host === cloud;
    const config = {
      pki: { ca, cert, key },
      static_host_map: isCloud ? {} : { [lighthouse]: [`${cloudName}:${NEBULA_PORT}`] },
      lighthouse: { am_lighthouse: isCloud, hosts: isCloud ? [] : [lighthouse] },
      listen: { host: '[::]', port: NEBULA_PORT },
      punchy: { punch: true, respond: true },
      relay: isCloud ? { am_relay: true } : { relays: [lighthouse] },
      tun: { dev: 'nebula0' },
      firewall: { outbound: any, inbound: any },
      local_api: { control: { enabled: false } },
    };
    // Keep our router from using Nebula as its underlay. It has no host address for Nebula to use.
    lab.nft(
      host.netns,
      'table inet bench { chain in { type filter hook input priority 0; iifname nebula0 meta l4proto != icmp drop; }; }',
    );
    const path = join(host.folder, 'nebula.yml');
    writeFileSync(path, JSON.stringify(config));
    lab.start(host.netns, ['nebula', '-config', path], { label: `nebula-${host.label}` });
  }
}

/** The addresses of the cloud hosts by name. A private /etc/hosts stands in for dynamic DNS. */
const addressByName = new Map([['localhost', '127.0.0.1']]);

function publishName(name: string, address: string): void {
  addressByName.set(name, address);
  writeFileSync(hostsFile, [...addressByName].map(([host, ip]) => `${ip} ${host}\n`).join(''));
}

/** The gap in each round in milliseconds, which is Infinity if traffic did not resume. */
interface Gaps {
  readonly ours: number[];
  readonly theirs: number[];
}

/** Starts both overlays, and returns a function that causes the events and measures the gaps. */
async function prepare(scenario: Scenario): Promise<(rounds: number) => Promise<Gaps>> {
  const lab = new Lab();
  const internet = new Internet(lab);
  const size = scenario.cloudSize ?? 1;
  const cloud = internet.addSite('cloud', { size, openPorts: [NEBULA_PORT] });
  await cloud.delayLine(CLOUD_DELAY_MS);
  const { pair, event } = scenario.build(internet, cloud);
  const cloudName = `${lab.prefix}.test`;
  publishName(cloudName, cloud.publicAddress());
  const hosts = new Set([cloud.host, ...pair]);
  startNebula(hosts, cloud.host, cloudName);
  for (const host of hosts) {
    const peer = cloud.hosts.includes(host) ? cloud.host.address : cloudName;
    const peers = host === cloud.host ? [] : [peer];
    await host.startRouter({ password: PASSWORD, args: ['--no-dns'], peers });
  }
  const source = await Workload.attach(pair[0], 'source', '10.32.0.1/24');
  const target = await Workload.attach(pair[1], 'target', '10.32.0.2/24');
  await waitFor('the first reply', START_DEADLINE_MS, () => source.reaches(target.address));
  // Nebula starts with its relay, and looks for a direct path once in 1,000 packets.
  const warmUp = ['ping', '-q', '-i.002', '-l20', '-c2300', '-w25', nebulaAddress(pair[1])];
  const { code, stdout } = await lab.exec(pair[0].netns, warmUp);
  if (code !== 0) throw new Error(`Nebula carries no traffic in "${scenario.title}": ${stdout}`);

  const ping = (netns: string, address: string, flags: string[]): PingStream =>
    new PingStream(
      lab.start(netns, ['ping', '-Dn', '-i.1', ...flags, address], { label: address }),
    );
  const startPings = (...flags: string[]) => ({
    ours: ping(source.netns, target.address, flags),
    theirs: ping(pair[0].netns, nebulaAddress(pair[1]), flags),
  });
  return async (rounds) => {
    const gaps: Gaps = { ours: [], theirs: [] };
    const constantPings = scenario.idleMs === undefined ? startPings() : null;
    await sleep(SETTLE_MS);
    for (let round = 0; round < (scenario.isFinal ? 1 : rounds); round++) {
      // Both overlays have periodic timers, so the events must not keep one phase.
      await sleep((scenario.idleMs ?? 0) + Math.random() * 10_000);
      await event((address) => publishName(cloudName, address));
      const sinceMs = Date.now();
      const pings = constantPings ?? startPings(`-c${WATCH_MS / 100 + 10}`);
      await sleep(WATCH_MS);
      gaps.ours.push(measureGap(pings.ours, sinceMs));
      gaps.theirs.push(measureGap(pings.theirs, sinceMs));
    }
    return gaps;
  };
}

function measureGap(ping: PingStream, sinceMs: number): number {
  if (ping.countSince(Date.now() - GOAL_MS) === 0) return Infinity;
  return Math.max(ping.firstReplyAfterMs(sinceMs) - sinceMs, ping.longestPause(sinceMs).ms);
}

/** Compares the worst rounds, because a single round depends on the phase of each side's timers. */
function meetsGoal({ doesSenderMove }: Scenario, { ours, theirs }: Gaps): boolean {
  const worstMs = Math.max(...ours);
  return worstMs < Infinity && worstMs <= GOAL_MS + (doesSenderMove ? 0 : Math.max(...theirs));
}

const formatGaps = (gapsMs: readonly number[]): string =>
  gapsMs.map((ms) => (ms === Infinity ? 'down' : (ms / 1000).toFixed(1))).join(', ');

const { values, positionals } = parseProgramOptions({
  allowPositionals: true,
  options: { rounds: { type: 'string', default: '3' } },
});
const selected = SCENARIOS.filter(({ title }) => title.includes(positionals[0] ?? ''));
if (selected.length === 0 || !(Number(values.rounds) >= 1)) {
  const titles = SCENARIOS.map(({ title }) => title).join('\n');
  console.error(`expected at least one round, and part of one of these titles:\n${titles}`);
  process.exit(2);
}
// Restart in private namespaces, where /etc/hosts can be replaced.
if (process.env['WEAVE_BENCH_ISOLATED'] === undefined) {
  console.log(formatMachineSummary(describeMachine(), new Date().toISOString().slice(0, 10)));
  const { version, fallbackReason } = buildNewestCompetitorRelease(nebula);
  console.log(`Nebula ${version}${fallbackReason === null ? '' : `, because ${fallbackReason}`}`);
  addBuiltProgramsToPath();
  const argv = ['--mount', '--net', 'env', 'WEAVE_BENCH_ISOLATED=1', ...process.argv];
  process.exit(spawnSync('unshare', argv, { stdio: 'inherit' }).status ?? 1);
}
const hostsFile = join(new Lab().folder, 'hosts');
writeFileSync(hostsFile, '');
runSync(['mount', '--bind', hostsFile, '/etc/hosts']);
const prepared = [];
for (const scenario of selected) prepared.push({ scenario, measure: await prepare(scenario) });
const rows = await Promise.all(
  prepared.map(async ({ scenario, measure }) => {
    const gaps = await measure(Number(values.rounds));
    const verdict = meetsGoal(scenario, gaps) ? 'OK' : 'MISSED';
    return [scenario.title, formatGaps(gaps.ours), formatGaps(gaps.theirs), verdict];
  }),
);
console.log(alignColumns([['longest gap, s', 'Weave Net', 'Nebula', 'goal'], ...rows]));
// The labs close when the process exits.
process.exit(rows.every((row) => row.at(-1) === 'OK') ? 0 : 1);
