/**
 * Parses the address arguments of a command. The addresses come first, and the list ends at the
 * first argument that is not an address. If no address is given, the router allocates an address
 * from its default subnet.
 * Source: docs/weave-net-2/cli.md 3.
 */
import { isIP } from 'node:net';
import {
  ADDRESS_SPEC_PATTERN,
  type AddressesReply,
  type AddressSpec,
  WorkloadEndpoints,
} from '../lib/api/workload-endpoints.js';
import { stripPrefixLength } from '../lib/core/ip.js';
import { formatProblem } from '../lib/core/problem.js';
import {
  type ChangeOutcome,
  type CommandContext,
  CommandUsageError,
  ignoreRouterError,
} from './command-interface.js';

/** Help text for the ADDRESS argument of the commands that assign IP addresses (attach, expose). */
export const ADDRESS_HELP =
  'an address such as 10.2.1.5/24, or net:10.2.1.0/24 for any free address in that subnet (default: allocate an address). If you give only IPv6 addresses or subnets, no IPv4 address is assigned';

/** Help text for the ADDRESS argument of the commands that remove IP addresses (detach, hide). */
export const REMOVE_ADDRESS_HELP =
  'an address such as 10.2.1.5/24, or net:10.2.1.0/24 for all addresses in that subnet (default: all addresses in the default subnet)';

interface AddressArguments {
  readonly addresses: readonly AddressSpec[];
  readonly rest: readonly string[];
}

/**
 * Splits a command's arguments into the IP addresses at the start and the remaining arguments.
 * @throws {CommandUsageError} If an address follows another argument or has no prefix length.
 */
export function splitAddressArguments(args: readonly string[]): AddressArguments {
  const end = args.findIndex((arg) => !ADDRESS_SPEC_PATTERN.test(arg));
  const addresses = end < 0 ? args : args.slice(0, end);
  const rest = end < 0 ? [] : args.slice(end);
  for (const arg of rest) {
    if (ADDRESS_SPEC_PATTERN.test(arg))
      throw new CommandUsageError(`${arg}: addresses must come before other arguments`);
    const [, , address = ''] = /^(ip:|net:)?(.*)$/.exec(arg) ?? [];
    if (isIP(address) !== 0) {
      const example = `${arg}/${isIP(address) === 6 ? 120 : 24}`;
      throw new CommandUsageError(
        `${arg}: expected an address with a prefix length, such as ${example}`,
      );
    }
  }
  return { addresses, rest };
}

/** Converts the router's reply to the result of `weave attach`, `detach`, `expose` or `hide`. */
export const toAddressOutcome = ({
  changed,
  addresses,
  error,
}: AddressesReply): ChangeOutcome<'addresses'> => ({
  changed,
  text: `${addresses.map(stripPrefixLength).join(' ')}\n`,
  fields: { addresses },
  notes: error === undefined ? [] : [`Note: ${error}`],
});

// Tells the user why a request is blocked when address allocation takes a long time.

/**
 * How long to wait for an IP address before explaining the delay to the user. This is longer than
 * the time that the peers of a new network normally need to divide up the address range.
 */
const EXPLAIN_AFTER_MS = 3_000;

/**
 * Waits for a request that allocates addresses. If the request is slow, prints the IPAM problems
 * that are blocking it.
 */
export async function awaitAddressAllocation<T>(
  context: CommandContext,
  request: Promise<T>,
): Promise<T> {
  const explain = async (): Promise<void> => {
    const { problems } = await context.router.call(WorkloadEndpoints.ipamCheck, {});
    if (problems.length === 0) return;
    context.printNote("Waiting for an address (run 'weave ipam check' for the current status):");
    for (const problem of problems) context.printNote(`  ${formatProblem(problem)}`);
  };
  const cancel = context.host.runAfter(EXPLAIN_AFTER_MS, () => {
    // Ignore API errors here, because the main request will report the same error.
    explain().catch(ignoreRouterError);
  });
  try {
    return await request;
  } finally {
    cancel();
  }
}
