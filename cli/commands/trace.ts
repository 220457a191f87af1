/** `weave trace SRC DST`: the path of a packet through the mesh, and whether policies allow it. */

import { ENDPOINT_LOOKUP, type Endpoint, hostLabel } from '../../api/find-endpoint.js';
import { type Finding, unknown } from '../../api/findings.js';
import { PacketFilterEndpoints } from '../../api/packet-filter.js';
import { PING } from '../../api/ping.js';
import { PolicyEndpoints, type PortText, parsePort } from '../../api/policies.js';
import type { Report } from '../../api/report.js';
import { isAbsent } from '../../api/router-client.js';
import { RuleEndpoints } from '../../api/rules.js';
import { RequestRefused, Unreachable } from '../../api/transport.js';
import type { AttachmentView } from '../../api/workloads.js';
import { WorkloadEndpoints } from '../../api/workloads.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { aboutPackets, type Ends, trialBetween } from '../doctor/firewall-checks.js';
import { EXIT, UsageFailure } from '../exit.js';
import { describeLeg, describeRelays, legsOf, routeBetween } from '../mesh-path.js';
import { parseWords } from '../parse-words.js';

/** If none is given. */
const USUAL_PORT = 443;

export const trace: Command = {
  name: 'trace',
  summary: 'show hosts, connections and policies on the path between two workloads or hosts',
  usage: ['trace SOURCE DESTINATION [PORT[/tcp|udp|sctp]]'],
  options: [
    [
      'SOURCE, DESTINATION',
      'a host, an address on the overlay, a workload, a pod (NAMESPACE/NAME) or a DNS name',
    ],
  ],
  async run(words, context) {
    const [from, to, port = '', ...others] = (await parseWords(words)).positionals;
    if (from === undefined || to === undefined || others.length > 0) {
      throw new UsageFailure('expected SOURCE DESTINATION [PORT]');
    }
    const wanted = parsePort(port || `${USUAL_PORT}`);
    const { router } = context;
    const [report, { attachments }] = await Promise.all([
      router.report(),
      router.call(WorkloadEndpoints.attachments, {}),
    ]);
    const source = await locate(from, context);
    const destination = await locate(to, context);
    const hops =
      source.peer === null || destination.peer === null
        ? null
        : routeBetween(source.peer, destination.peer, report);
    const legs = hops === null ? [] : legsOf(hops, report);
    const relays = hops === null ? null : describeRelays(hops, report);
    const hasRules = report.WeaveNet?.Rules !== undefined && report.WeaveNet.PodNetwork == null;
    const policies = await explainPolicies(source, destination, port, hasRules, context);
    const refusals = await askPacketFilter(
      { source, destination, port: wanted, report, attachments },
      context,
    );
    const name = (peer: string | null): string =>
      peer === null ? 'an unknown host' : hostLabel(peer, report);
    const missing = [source, destination].filter(({ peer }) => peer === null);
    const fault =
      missing.length > 0
        ? `no reply from ${missing.map(({ label }) => label).join(' and ')}`
        : hops === null
          ? `no route from ${name(source.peer)} to ${name(destination.peer)}; 'weave status peers' ` +
            "shows all connections, 'weave doctor' explains missing ones"
          : null;
    const line = ({ label, address, peer }: Endpoint): string =>
      address === null ? `${label}\n` : `${label} on ${name(peer)}\n`;
    const text = [
      line(source),
      ...legs.map(({ to: next, details }) => {
        const hint = details === null ? ` (run 'weave trace' on ${name(next)})` : '';
        return `  -> ${name(next)}: ${describeLeg(details)}${hint}\n`;
      }),
      ...(relays === null ? [] : [`  ${relays}\n`]),
      ...(hops?.length === 1 ? ['  over the bridge of this host, not encrypted\n'] : []),
      line(destination),
      ...(fault === null ? [] : [`FAULT: ${fault}\n`]),
      `Policies: ${policies.lines.join('\n  ')}\n`,
      ...refusals.map(({ about, state, text: sentence, fix }) =>
        state === 'unknown' ? `${about}: ${sentence}\n` : `FAULT: ${sentence}\n  -> ${fix}\n`,
      ),
    ];
    const result = { source, destination, hops, legs, relays, fault, policies, refusals };
    printResult(context, text.join(''), result);
    const isFree = fault === null && policies.allowed !== false;
    const isRefused = refusals.some(({ state }) => state !== 'unknown');
    return isFree && !isRefused ? EXIT.ok : EXIT.failed;
  },
};

/** Who uses an address is asked on the network: that is right also for what nobody registered. */
async function locate(word: string, { router }: CommandContext): Promise<Endpoint> {
  const found = await router.call(ENDPOINT_LOOKUP, { name: word });
  if (found.peer !== null || found.address === null) return found;
  const { peer } = await router.call(PING, { address: found.address });
  return { ...found, peer };
}

/** What the packet filter of this host does, whichever end it is. */
async function askPacketFilter(
  {
    port,
    report,
    attachments,
    ...ends
  }: Pick<Ends, 'source' | 'destination'> & {
    readonly port: PortText;
    readonly report: Report;
    readonly attachments: readonly AttachmentView[];
  },
  { router, host }: CommandContext,
): Promise<readonly Finding[]> {
  const protocol = ({ TCP: 'tcp', UDP: 'udp', SCTP: null } as const)[port.protocol];
  if (protocol === null || port.number === null) return [];
  const packet = { ...ends, protocol, port: port.number };
  const trial = trialBetween(packet, report.Router.Name, attachments);
  if (trial === null) return [];
  try {
    const { verdicts } = await router.call(PacketFilterEndpoints.probe, {
      packets: [trial.packet],
    });
    return aboutPackets([trial], verdicts, host.examine);
  } catch (error) {
    // Only root may ask, and not every kernel tells.
    if (error instanceof RequestRefused)
      return [unknown('packet filter', `couldn't look, because ${error.message}`)];
    throw error;
  }
}

interface Policies {
  /** null: not known here. */
  readonly allowed: boolean | null;
  readonly lines: readonly string[];
}

/** The router knows all rules, or all pods of the cluster, and decides by addresses. */
async function explainPolicies(
  source: Endpoint,
  destination: Endpoint,
  port: string,
  hasRules: boolean,
  { router }: CommandContext,
): Promise<Policies> {
  const [from, to] = [source, destination].map(({ address, peer }) => address ?? peer ?? '');
  try {
    const byRules =
      hasRules &&
      (await router.call(RuleEndpoints.explain, {
        from: from ?? '',
        to: to ?? '',
        port: port || `${USUAL_PORT}`,
      }));
    if (byRules) return byRules;
    if (source.address === null || destination.address === null) {
      return { allowed: null, lines: ['apply between workloads only'] };
    }
    return await router.call(PolicyEndpoints.explain, {
      from: source.address,
      to: destination.address,
      port,
    });
  } catch (error) {
    if (isAbsent(error)) return { allowed: null, lines: ['none on this host'] };
    if (error instanceof Unreachable || error instanceof RequestRefused) {
      return { allowed: null, lines: [`unknown: ${error.message.trim()}`] };
    }
    throw error;
  }
}
