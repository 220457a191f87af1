/**
 * Keeps optional nftables statements from failing a whole transaction. nftables rejects a script if
 * the kernel refuses any one of its rules. This happens if a kernel module is missing, or if the
 * router runs in a user namespace, where recent kernels do not allow rules to rewrite headers.
 *
 * A refused statement is replaced with `counter`, which has no effect on the packet. The rest of
 * the rule, including its verdict, stays in force. Source: nft(8).
 */
import { DHCP_NFLOG_GROUP } from '../../lib/api/host-resource-names.ts';
import { errorText } from '../../lib/core/errors.ts';
import type { Logger } from '../../lib/core/log.ts';

interface OptionalStatement {
  /** The feature that does not work without the statement. */
  readonly feature: string;
  readonly pattern: RegExp;
}

/**
 * The nftables statements that can safely be omitted if the kernel rejects them. Never add a
 * statement that affects whether a packet is accepted or dropped.
 */
const OPTIONAL_STATEMENTS: readonly OptionalStatement[] = [
  { feature: 'hiding multicast queries from the bridge', pattern: /ether daddr set [\da-f:]+/g },
  { feature: 'counting dropped packets', pattern: /counter name "[^"]+"/g },
  { feature: 'TCP MSS clamping', pattern: /tcp option maxseg size set (?:rt mtu|\d+)/g },
  // Without it, the rules keep state for the flows of every socket.
  { feature: 'finding unbound UDP sockets', pattern: /socket wildcard 1/g },
  { feature: 'bypassing conntrack for VXLAN', pattern: / notrack\b/g },
  {
    feature: 'DHCP for VMs',
    pattern: new RegExp(`log group ${DHCP_NFLOG_GROUP} queue-threshold \\d+`, 'g'),
  },
  {
    feature: 'logging of dropped packets',
    pattern: new RegExp(
      `log (?:prefix "[^"]*" )?group (?!${DHCP_NFLOG_GROUP})\\d+(?: prefix "[^"]*")?`,
      'g',
    ),
  },
];

/** Applies `nft` scripts, leaving out the optional statements that the kernel refuses. */
export class NftScriptApplier {
  readonly #apply: (script: string) => Promise<void>;
  readonly #log: Logger;
  readonly #rejectedStatements = new Set<OptionalStatement>();

  constructor(apply: (script: string) => Promise<void>, log: Logger) {
    this.#apply = apply;
    this.#log = log;
  }

  /**
   * Applies a script as one transaction.
   * @throws {WeaveError} `nft-failed` if the kernel refuses a required part of the script.
   */
  async apply(script: string): Promise<void> {
    const errors = new Map<OptionalStatement, string>();
    for (;;) {
      const reduced = [...this.#rejectedStatements, ...errors.keys()].reduce(
        (text, { pattern }) => text.replace(pattern, ' counter'),
        script,
      );
      try {
        await this.#apply(reduced);
        break;
      } catch (error) {
        const statement = findRefusedStatement(reduced, errorText(error));
        if (statement === undefined) throw error;
        errors.set(statement, errorText(error));
      }
    }
    // Record statements as unsupported only after the script has succeeded without them. Before
    // that point, the error could have been caused by another part of the same rule.
    for (const [statement, error] of errors) {
      this.#rejectedStatements.add(statement);
      const fields = { feature: statement.feature, error };
      this.#log.info('the kernel refused an optional nftables rule; continuing without it', fields);
    }
  }
}

/**
 * Returns the optional statement on the line that an `nft` error refers to. Errors have the form
 * `FILE:LINE:COLUMNS: Error: REASON`.
 */
function findRefusedStatement(script: string, error: string): OptionalStatement | undefined {
  const lineNumber = Number(/:(\d+):[\d-]+: Error/.exec(error)?.[1]);
  const line = script.split('\n')[lineNumber - 1] ?? '';
  return OPTIONAL_STATEMENTS.find(({ pattern }) => line.search(pattern) >= 0);
}
