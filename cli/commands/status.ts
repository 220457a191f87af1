/** `weave status [VIEW]` prints the state of the network. Source: spec/weave-net-2/cli.md 5. */
import { OverviewEndpoints } from '../../lib/api/network-overview.ts';
import type { RouterClient } from '../../lib/api/router-client.ts';
import { escapeUnprintable } from '../../lib/core/untrusted-text.ts';
import { flag } from '../argument-types.ts';
import { askOtherHosts, checkLiveness } from '../check-peer-liveness.ts';
import {
  type CommandContext,
  defineCommand,
  failIfRouterUnreachable,
  toFailureOrRethrow,
} from '../command-interface.ts';
import { formatStatusSummary } from '../status-summary.ts';
import { printPolicyStatus } from './npc.ts';

/**
 * Maps each argument of `weave status VIEW` to the field of the router's JSON report that contains
 * the same data. Used for `--output json`.
 */
export const REPORT_FIELD_BY_STATUS_VIEW: ReadonlyMap<string, string> = new Map([
  ['targets', '.Router.Targets'],
  ['connections', '.Router.Connections'],
  ['peers', '.Router.Peers'],
  ['members', '.WeaveNet.members'],
  ['multicast', '.WeaveNet.multicast'],
  ['dns', '.DNS'],
  ['ipam', '.IPAM'],
]);

const viewCommand = (view: string, describe: string) =>
  defineCommand({
    command: view,
    describe,
    handler: ({ context }) => printStatus(view, false, context),
  });

const VIEWS = [
  viewCommand('targets', 'peers that the router is configured to connect to'),
  viewCommand('connections', 'connections to other peers, with the reason for any failure'),
  viewCommand('peers', 'all peers in the network and their connections'),
  viewCommand('members', 'current and removed members of the network, with their key fingerprints'),
  viewCommand(
    'multicast',
    'multicast groups with their senders and listeners, and the hosts that receive all multicast traffic',
  ),
  viewCommand('dns', 'DNS records of workloads'),
  viewCommand('ipam', 'address ranges and their owners'),
  defineCommand({
    command: 'npc',
    describe: 'network policies on this host',
    handler: ({ context }) => printPolicyStatus(context),
  }),
];

export const status = defineCommand({
  command: 'status',
  describe: 'show the health of the network, or details of one component',
  subcommands: VIEWS,
  builder: (yargs) =>
    yargs.option(
      'full',
      flag('follow the problems with the report of Weave Net 2 (default without a terminal)'),
    ),
  handler: ({ context, full = false }) => printStatus(null, full, context),
});

async function printStatus(
  view: string | null,
  isFull: boolean,
  context: CommandContext,
): Promise<void> {
  const { router, host, isJsonOutput, stdout } = context;
  const [probedRttsMs] = await failIfRouterUnreachable(
    Promise.all([checkLiveness(context, view === null), view === null && askOtherHosts(context)]),
  );
  if (isJsonOutput) {
    stdout(`${await failIfRouterUnreachable(fetchViewAsJson(view, router))}\n`);
    return;
  }
  const isSummary = view === null && !isFull && host.terminalRows() !== null;
  // The summary runs the readiness probe, so the verdict of the full report needs it too. A router
  // that cannot answer either lacks the probe, or fails the next request.
  if (view === null && !isSummary) await router.notReadyReason().catch(() => null);
  // Always fetch the plain-text status, even when the health summary will be printed instead.
  // This request determines the exit code, which must not depend on whether stdout is a terminal.
  const body = await failIfRouterUnreachable(router.statusView(view));
  // Weave Net 2 has no verdict, and its report is surrounded by empty lines.
  const text = view === null ? `${/^ *Version:/.test(body) ? '\n' : ''}${body}\n` : body;
  stdout((isSummary ? await fetchSummary(context, probedRttsMs) : null) ?? text);
}

/**
 * Returns the health summary. If the router cannot supply the data, prints the reason and returns
 * null.
 */
async function fetchSummary(
  context: CommandContext,
  probedRttsMs: Record<string, number>,
): Promise<string | null> {
  const { router, printNote } = context;
  try {
    const [overview, report] = await Promise.all([
      router.call(OverviewEndpoints.overview, {}),
      router.report(),
    ]);
    return formatStatusSummary(overview, report, probedRttsMs);
  } catch (error) {
    const failure = toFailureOrRethrow(error);
    printNote(`UNKNOWN: No health summary (${escapeUnprintable(failure.message)})`);
    return null;
  }
}

/**
 * Returns the output of `weave status VIEW` as JSON. The router's response is passed through
 * unparsed where possible, because `JSON.parse` would round 64-bit integers.
 */
async function fetchViewAsJson(view: string | null, router: RouterClient): Promise<string> {
  const part = (field: string): Promise<string> => router.renderReport(`{{json ${field}}}`);
  if (view === null) return await part('.');
  // Request the plain-text status first, because that request throws if the feature is disabled.
  // The JSON response alone is ambiguous: it is `null` both for a disabled feature and for an empty
  // list.
  await router.statusView(view);
  if (view === 'connections') return JSON.stringify((await router.report()).connections);
  const text = await part(REPORT_FIELD_BY_STATUS_VIEW.get(view) as string);
  return text === 'null' ? '[]' : text;
}
