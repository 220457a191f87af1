/**
 * Parses the address arguments of a command. The addresses come first, and the list ends at the
 * first argument that is not an address. If no address is given, the router allocates an address
 * from its default subnet.
 * Source: spec/weave-net-2/cli.md 3.
 */
import { isIP } from 'node:net';
import {
  ADDRESS_SPEC_PATTERN,
  type AddressesReply,
  type AddressSpec,
} from '../lib/api/workload-endpoints.ts';
import { stripPrefixLength } from '../lib/core/ip.ts';
import { type ChangeOutcome, CommandUsageError } from './command-interface.ts';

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
