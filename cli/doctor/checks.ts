/** The checks of `weave doctor`. One whose source can't look throws, and counts as undecided. */
import {
  aboutConnections,
  aboutMulticast,
  type Finding,
  fault,
  inOneLine,
  isCutOff,
  known,
  ok,
  TO,
  unknown,
  warning,
} from '../../api/findings.js';
import type { Report } from '../../api/report.js';
import { refusedLine } from '../../api/rules.js';
import { errorText } from '../../core/errors.js';
import { BASE_PORT } from '../../core/ports.js';
import { hostOf, parseTargetAddress, portNumber, withPort } from '../../core/target-address.js';
import { CommandFailure } from '../exit.js';
import { aboutPackets, trialsFor } from './firewall-checks.js';
import type { Sources } from './sources.js';

/** `weave allow` lists more. */
const SHOWN_REFUSALS = 5;

/** @param refused what the packet filter of this host refuses */
type Check = (
  see: Sources,
  report: Report,
  refused: Promise<readonly Finding[]>,
) => Promise<readonly Finding[]>;

/** Why none runs. */
function aboutMissingRouter(see: Sources): Finding {
  if (see.isMeshPortInUse()) return known('fault', 'router', 'port-taken');
  const last = see.lastFault();
  const after = last === null ? '' : `; the last one stopped because: ${last}`;
  return known('fault', 'router', 'no-router', { after });
}

/** Of a host without a router. */
function aboutLeftovers(see: Sources): Finding[] {
  const kinds = [...new Set(see.leftovers().map((one) => one.replace(/:.*/s, '')))].join(', ');
  // No remedy: a reset would cost all workloads their interfaces.
  return kinds === ''
    ? []
    : [ok('leftovers', `the next router uses what the last one has left: ${kinds}`)];
}

async function aboutRules(_see: Sources, { WeaveNet: own }: Report): Promise<Finding[]> {
  const { Unenforced: gaps = [], Refused: refused = [] } = own?.Rules ?? {};
  return [
    ...gaps.map((host) => warning('rules', `not enforced on ${host}`)),
    ...refused.slice(0, SHOWN_REFUSALS).map((one) => ok('rules', `refused ${refusedLine(one)}`)),
  ];
}

async function aboutAllocator(see: Sources, report: Report): Promise<readonly Finding[]> {
  if (report.IPAM == null || isCutOff(report)) return [];
  const faults = await see.allocator();
  return faults.length > 0 ? faults : [ok('addresses', 'no pending requests, no conflicts')];
}

/**
 * Runs the checks that only read the router's state and that the overview does not cover.
 * `weave status` includes their results in its verdict.
 */
export async function diagnoseServices(see: Sources, report: Report): Promise<Finding[]> {
  return [...(await aboutRules(see, report)), ...(await aboutAllocator(see, report))];
}

/** Of a host with a router, by what they are about. */
const CHECKS: Readonly<Record<string, Check>> = {
  async bridge(see) {
    const { exists, isUp } = see.bridge();
    if (exists && isUp) return [ok('bridge', 'the bridge is up')];
    return [
      fault('bridge', `the bridge is ${exists ? 'down' : 'missing'}; the router repairs that`),
    ];
  },
  async 'packet filter'(_see, _report, refused) {
    return (await refused).filter(({ about }) => !about.startsWith(TO));
  },
  async router(see, report) {
    const { Name: name, NickName: nickname } = report.Router;
    const warnings = (report.WeaveNet?.Warnings ?? []).map((text) => warning('router', text));
    const notReady = await see.notReady();
    if (notReady === null) return [ok('router', `${name}(${nickname}) is ready`), ...warnings];
    // The check of addresses tells it with its remedy.
    const isConflict = report.WeaveNet?.Ipam?.Summary.startsWith(notReady.trim()) ?? false;
    return isCutOff(report) || isConflict
      ? warnings
      : [fault('router', `not ready: ${notReady.trim()}`), ...warnings];
  },
  async hosts(_see, report, refused) {
    // If nobody knows, that is told above.
    return aboutConnections(report, await refused.catch(() => []));
  },
  async 'packet sizes'(see, { Router: router }) {
    const { mtu: size } = see.bridge();
    return (router.Connections ?? []).flatMap(({ Address, State, Attrs }) => {
      const mtu = Number(Attrs?.['mtu'] ?? 0);
      if (State !== 'established' || mtu === 0 || mtu >= size) return [];
      const after = ` ${mtu}. Those attached from now on get the MTU of the bridge, now ${size}`;
      return known('warning', `${TO}${Address}`, 'path-mtu', { after, number: mtu });
    });
  },
  async forwarding(see) {
    const off = see.hasDefaultRoute() ? see.forwardingSwitch() : null;
    return off === null ? [] : [known('ok', 'forwarding', 'forwarding-off', { host: off })];
  },
  async multicast(_see, report) {
    return aboutMulticast(report);
  },
  rules: aboutRules,
  addresses: aboutAllocator,
  async names(see, { DNS: dns }) {
    if (dns == null) return [];
    try {
      await see.askName(`doctor.${dns.Domain}`);
      return [ok('names', `the DNS server at ${dns.Address} responds`)];
    } catch (error) {
      if (!(error instanceof CommandFailure)) throw error;
      return [known('fault', 'names', 'names-silent', { after: `: ${error.message}` })];
    }
  },
};

/** The router tries it out. */
async function askPacketFilter(see: Sources, report: Report): Promise<readonly Finding[]> {
  const leadsOut = see.forwardingSwitch() === null && see.hasDefaultRoute();
  const attachments = await see.attachments();
  const trials = trialsFor({ report, attachments, servedPorts: see.servedPorts, leadsOut });
  const verdicts = await see.askPacketFilter(trials.map(({ packet }) => packet));
  return aboutPackets(trials, verdicts, see);
}

/** The host that the user named. */
async function aboutPeer(see: Sources, name: string, report: Report | null): Promise<Finding[]> {
  const about = `host ${name}`;
  const target = parseTargetAddress(name);
  const address = target.ip ?? (await see.resolve(target.host)) ?? target.host;
  // No router answers on the overlay, to which names of hosts lead.
  if (report?.WeaveNet?.Hosts?.some((host) => host.Address === address)) {
    return [ok(about, 'it belongs to this network')];
  }
  const number = portNumber(target, report?.Router.Port ?? BASE_PORT);
  const code = await see.callPeer(withPort(name, number));
  if (code !== null) {
    // `ip route get` takes no names.
    const host = code === 'tcp-ehostunreach' ? address : target.host;
    return [known('fault', about, code, { host, number, standing: 'connected' })];
  }
  const isConnected = (report?.Router.Connections ?? []).some(
    ({ Address, State }) => hostOf(Address) === address && State === 'established',
  );
  return [
    isConnected || report === null
      ? ok(about, 'a Weave router responds')
      : known('ok', about, 'not-connected', { host: name }),
  ];
}

/** @param peer a host that the user named, `HOST[:PORT]` */
export async function diagnose(see: Sources, peer: string | null, isRoot: boolean) {
  const findings: Finding[] = [];
  const blind = new Map<string, string[]>();
  const run = async (about: string, check: () => Promise<readonly Finding[]>): Promise<void> => {
    try {
      findings.push(...(await check()));
    } catch (error) {
      const reason = errorText(error);
      blind.set(reason, [...(blind.get(reason) ?? []), about]);
    }
  };
  let report: Report | null = null;
  await run('kernel', async () => (see.hasTun() ? [] : [known('fault', 'kernel', 'no-tun')]));
  await run('router', async () => {
    report = await see.report();
    if (report !== null) return [];
    if (isRoot) await run('leftovers', async () => aboutLeftovers(see));
    return [aboutMissingRouter(see)];
  });
  if (report !== null) {
    const refused = askPacketFilter(see, report);
    refused.catch(() => {});
    for (const [about, check] of Object.entries(CHECKS)) {
      await run(about, () => check(see, report as unknown as Report, refused));
    }
  }
  if (peer !== null) await run(`host ${peer}`, () => aboutPeer(see, peer, report));
  const blindness = [...blind].map(([reason, about]): Finding => {
    const [what, why] = [about.join(', '), `, because ${reason}`];
    return isRoot
      ? unknown(what, `couldn't look${why}`)
      : known('unknown', what, 'not-root', { after: why });
  });
  // Some are on the router's own board, too.
  const lines = findings.flatMap((one) => (one.state === 'fault' ? [inOneLine(one)] : []));
  const isNew = ({ state, text }: Finding): boolean =>
    state !== 'warning' || !lines.some((line) => line.includes(text));
  return [...findings.filter(isNew), ...blindness];
}
