/** `weave status [VIEW]` prints the state of the network. Source: docs/reference/cli.md 5. */
import { OverviewEndpoints } from '../../api/overview.js';
import type { RouterClient } from '../../api/router-client.js';
import { findClosestWord } from '../../core/did-you-mean.js';
import { escapeUnprintable } from '../../core/text.js';
import { checkLiveness } from '../check-liveness.js';
import type { Command, CommandContext } from '../command-interface.js';
import {
  CliCommandError,
  EXIT_CODES,
  failIfRouterUnreachable,
  toCliCommandError,
} from '../exit.js';
import { expectNoArgs, parseCommandArgs } from '../parse-args.js';
import { formatStatusSummary } from '../status-summary.js';
import { printPolicyStatus } from './npc.js';

/**
 * Maps each argument of `weave status VIEW` to the field of the router's JSON report that contains
 * the same data. Used for `--output json`.
 */
export const REPORT_FIELD_BY_STATUS_VIEW: ReadonlyMap<string, string> = new Map([
  ['targets', '.Router.Targets'],
  ['connections', '.Router.Connections'],
  ['peers', '.Router.Peers'],
  ['members', '.WeaveNet.Members'],
  ['multicast', '.WeaveNet.Multicast'],
  ['dns', '.DNS'],
  ['ipam', '.IPAM'],
]);

export const status: Command = {
  name: 'status',
  summary: 'show the health of the network, or details of one component',
  usage: [
    'status [--full]',
    'status targets | connections | peers | members | multicast | dns | ipam | npc',
  ],
  options: [
    [
      '--full',
      'show all services in the Weave Net 2 format (default when output is not a terminal)',
    ],
    ['targets', 'peers that the router is configured to connect to'],
    ['connections', 'connections to other peers, with the reason for any failure'],
    ['peers', 'all peers in the network and their connections'],
    ['members', 'current and removed members of the network, with their key fingerprints'],
    [
      'multicast',
      'multicast groups with their senders and listeners, and the hosts that receive all multicast traffic',
    ],
    ['dns', 'DNS records of workloads'],
    ['ipam', 'address ranges and their owners'],
    ['npc', 'network policies on this host'],
  ],
  async run(args, context) {
    const { positionals, switches } = await parseCommandArgs(args, { switches: ['full'] });
    const [view = null, ...others] = positionals;
    expectNoArgs(others);
    if (view === 'npc') return await printPolicyStatus(context);
    if (view !== null && !REPORT_FIELD_BY_STATUS_VIEW.has(view)) {
      // Scripts may match this error message, so its first part must stay the same as in Weave Net
      // 2.
      const near = findClosestWord(view, [...REPORT_FIELD_BY_STATUS_VIEW.keys(), 'npc']);
      const hint = near === undefined ? '' : `; did you mean 'weave status ${near}'?`;
      throw new CliCommandError(
        EXIT_CODES.failed,
        `Invalid 'weave status' sub-command: ${view}${hint}`,
      );
    }
    const { router, host, json, stdout } = context;
    await failIfRouterUnreachable(checkLiveness(context));
    if (json) {
      stdout(`${await failIfRouterUnreachable(fetchViewAsJson(view, router))}\n`);
      return EXIT_CODES.ok;
    }
    // Always fetch the plain-text status, even when the health summary will be printed instead.
    // This request determines the exit code, which must not depend on whether stdout is a terminal.
    const body = await failIfRouterUnreachable(router.statusPage(view));
    const text = view === null ? `\n${body}\n` : body;
    if (host.terminalRows() === null) {
      stdout(text);
      return EXIT_CODES.ok;
    }
    const summary = view === null && !switches.has('full') ? await fetchSummary(context) : null;
    stdout(summary ?? text);
    return EXIT_CODES.ok;
  },
};

/**
 * Returns the health summary. If the router cannot supply the data, prints the reason and returns
 * null.
 */
async function fetchSummary(context: CommandContext): Promise<string | null> {
  const { router, note } = context;
  try {
    const [overview, report] = await Promise.all([
      router.call(OverviewEndpoints.overview, {}),
      router.report(),
    ]);
    return formatStatusSummary(overview, report);
  } catch (error) {
    const failure = toCliCommandError(error);
    if (failure === null) throw error;
    note(`UNKNOWN: No health summary (${escapeUnprintable(failure.message)})`);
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
  await router.statusPage(view);
  const text = await part(REPORT_FIELD_BY_STATUS_VIEW.get(view) as string);
  if (text === 'null') return '[]';
  if (view !== 'connections') return text;
  const connections = JSON.parse(text) as { readonly Address: string }[];
  const extras = JSON.parse(await part('.WeaveNet.Connections')) as { readonly Address: string }[];
  return JSON.stringify(
    connections.map((connection) => ({
      ...extras.find((extra) => extra.Address === connection.Address),
      ...connection,
    })),
  );
}
