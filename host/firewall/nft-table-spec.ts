/**
 * Describes nftables tables as data, and computes the transaction that turns one version of the
 * tables into another. Unchanged chains and sets are not recreated, because a packet that arrives
 * while a base chain is being replaced can bypass both the old and the new chain.
 */
import type { NftTableName } from '../../lib/core/nftables-types.ts';

export interface NftSetSpec {
  /** The type and flags, such as `type ifname; flags timeout;`. A map's type contains a colon. */
  readonly declaration: string;
  /** Omitted if only rules add elements. Updates leave the elements that rules have added alone. */
  readonly elements?: readonly string[] | ReadonlySet<string>;
}

export interface NftChainSpec {
  /** The declaration of a base chain, such as `type filter hook input priority 0;`. */
  readonly hook?: string | undefined;
  readonly rules: readonly string[];
}

export type NftSets = Readonly<Record<string, NftSetSpec>>;
export type NftChains = Readonly<Record<string, NftChainSpec>>;

/**
 * A table with its sets, maps and chains, keyed by name. A table without any of them is deleted.
 * Lists of elements and rules are immutable: reusing a list in the next version skips comparing it.
 */
export interface NftTableSpec extends NftTableName {
  readonly sets: NftSets;
  readonly chains: NftChains;
}

/**
 * `nft list ruleset` prints an interface index as a name, and rejects the whole saved file once that
 * interface is gone. With this bit set, the value is no interface's index, and stays a number.
 */
export const INDEX_KEY_BIT = 0x4000_0000;
/** The input and output interface, for comparison with the result of `toIndexKey`. */
export const IIF = `iif | ${INDEX_KEY_BIT}`;
export const OIF = `oif | ${INDEX_KEY_BIT}`;
export const toIndexKey = (index: number): number => index | INDEX_KEY_BIT;

/**
 * Matches a frame that has two VLAN tags, of which the outer one has ID 0. The second tag is read
 * by offset, because on recent kernels `meta protocol` skips it.
 */
export const HAS_STACKED_PRIORITY_TAG =
  'ether type { 0x8100, 0x88a8 } @ll,116,12 0 @ll,128,16 { 0x8100, 0x88a8 }';

/** Declares a set to which rules add elements that expire after `timeout`, such as `10s`. */
export const dynamicSet = (type: string, timeout: string, size = 65_535) => ({
  declaration: `type ${type}; flags dynamic, timeout; timeout ${timeout}; size ${size};`,
});

/** Returns a script that deletes the tables. It succeeds even if they do not exist. */
export const renderDeleteTablesScript = (tables: readonly NftTableName[]): string =>
  toScript(tables.flatMap(deleteTable));

/** Returns a script that recreates the tables, whatever the kernel has at present. */
export const renderTablesScript = (tables: readonly NftTableSpec[]): string =>
  renderTableDiffScript([], tables);

/**
 * Returns the script that turns `before` into `after`, or an empty string if they are equal. Tables
 * that are only in `before` are deleted, and tables that are only in `after` are recreated.
 */
export function renderTableDiffScript(
  before: readonly NftTableSpec[],
  after: readonly NftTableSpec[],
): string {
  const find = (tables: readonly NftTableSpec[], { family, name }: NftTableName) =>
    tables.find((table) => table.family === family && table.name === name);
  return toScript([
    ...after.flatMap((table) => updateTable(find(before, table), table)),
    ...before.filter((table) => find(after, table) === undefined).flatMap(deleteTable),
  ]);
}

const toScript = (commands: readonly string[]): string =>
  commands.length === 0 ? '' : `${commands.join('\n')}\n`;

/** Equivalent to `Object.entries`, which is several times slower on a large dictionary. */
const entriesOf = <T>(record: Readonly<Record<string, T>>): [string, T][] =>
  Object.keys(record).map((name) => [name, record[name] as T]);

/** Adds the table first, because `delete` fails if it does not exist. */
const deleteTable = ({ family, name }: NftTableName): string[] => [
  `add table ${family} ${name}`,
  `delete table ${family} ${name}`,
];

export const isEmptyTable = ({ sets, chains }: NftTableSpec): boolean =>
  Object.keys(sets).length === 0 && Object.keys(chains).length === 0;

function updateTable(before: NftTableSpec | undefined, after: NftTableSpec): string[] {
  if (isEmptyTable(after))
    return before !== undefined && isEmptyTable(before) ? [] : deleteTable(after);
  if (before !== undefined && canUpdateInPlace(before, after)) return diffTable(before, after);
  return [
    ...deleteTable(after),
    `add table ${after.family} ${after.name}`,
    ...diffTable({ sets: {}, chains: {} }, after),
  ];
}

/** The kernel cannot change a set's declaration, or delete the set while a rule refers to it. */
const canUpdateInPlace = (before: NftTableSpec, after: NftTableSpec): boolean =>
  !isEmptyTable(before) &&
  entriesOf(after.sets).every(
    ([name, { declaration }]) => (before.sets[name]?.declaration ?? declaration) === declaration,
  );

/**
 * Returns the `nft` commands that update one table. New chains and sets are created before any
 * element or rule refers to them, and unused ones are deleted last.
 */
function diffTable(before: Pick<NftTableSpec, 'sets' | 'chains'>, after: NftTableSpec): string[] {
  const table = `${after.family} ${after.name}`;
  const changedChains = entriesOf(after.chains).filter(
    ([name, chain]) => !isSameChain(before.chains[name], chain),
  );
  const removedChains = Object.keys(before.chains).filter((name) => !(name in after.chains));
  const removedSets = Object.keys(before.sets).filter((name) => !(name in after.sets));
  const oldChains = [...changedChains.map(([name]) => name), ...removedChains];
  const removedCounters = listCounters(
    oldChains.flatMap((name) => before.chains[name] ?? []),
  ).filter((name) => !listCounters(Object.values(after.chains)).includes(name));
  return [
    ...changedChains.flatMap(([name, chain]) =>
      resetChain(`${table} ${name}`, before.chains[name], chain),
    ),
    ...entriesOf(after.sets).flatMap(([name, set]) =>
      updateSet(`${table} ${name}`, before.sets[name], set),
    ),
    ...listCounters(changedChains.map(([, chain]) => chain)).map(
      (name) => `add counter ${table} ${name}`,
    ),
    ...changedChains.flatMap(([name, { rules }]) =>
      rules.map((rule) => `add rule ${table} ${name} ${rule}`),
    ),
    // Flush them all first, because a chain cannot be deleted while another one jumps to it.
    ...removedChains.map((name) => `flush chain ${table} ${name}`),
    ...removedChains.map((name) => `delete chain ${table} ${name}`),
    ...removedSets.map((name) => `delete set ${table} ${name}`),
    ...removedCounters.map((name) => `delete counter ${table} ${name}`),
  ];
}

/** Returns the named counters that the chains use. Adding one that exists keeps its value. */
function listCounters(chains: readonly NftChainSpec[]): string[] {
  const text = chains.map(({ rules }) => rules).join();
  return [...new Set(text.match(/(?<=counter name ")[^"]+/g))];
}

function isSameChain(before: NftChainSpec | undefined, after: NftChainSpec): boolean {
  if (before === undefined || before.hook !== after.hook) return false;
  return before.rules === after.rules || before.rules.join('\n') === after.rules.join('\n');
}

/** Returns the commands that leave an empty chain with the new hook. `path` includes the table. */
function resetChain(
  path: string,
  before: NftChainSpec | undefined,
  { hook }: NftChainSpec,
): string[] {
  const add = hook === undefined ? `add chain ${path}` : `add chain ${path} { ${hook} }`;
  if (before === undefined) return [add];
  if (before.hook === hook) return [`flush chain ${path}`];
  // The kernel cannot change a chain's hook in place.
  return [`flush chain ${path}`, `delete chain ${path}`, add];
}

function updateSet(path: string, before: NftSetSpec | undefined, after: NftSetSpec): string[] {
  if (before !== undefined && before.elements === after.elements) return [];
  const commands: string[] = [];
  if (before === undefined) {
    const kind = after.declaration.includes(':') ? 'map' : 'set';
    commands.push(`add ${kind} ${path} { ${after.declaration} }`);
  }
  const oldElements = toSet(before?.elements);
  const newElements = toSet(after.elements);
  const removed = [...oldElements.difference(newElements)];
  const added = [...newElements.difference(oldElements)];
  // `nft` checks a new interval for overlap with those that the same transaction deletes.
  if (removed.length > 0 && after.declaration.includes('interval')) {
    return [`flush set ${path}`, ...updateSet(path, { declaration: after.declaration }, after)];
  }
  if (removed.length > 0) commands.push(`delete element ${path} { ${removed.join(', ')} }`);
  if (added.length > 0) commands.push(`add element ${path} { ${added.join(', ')} }`);
  return commands;
}

const toSet = (elements: NftSetSpec['elements']): ReadonlySet<string> =>
  elements instanceof Set ? elements : new Set(elements);
