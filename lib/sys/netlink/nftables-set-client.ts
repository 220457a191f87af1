/**
 * Reads and modifies nftables set elements over netlink. This avoids the cost of running `nft` in
 * latency-sensitive operations.
 *
 * Each message consists of a 16-byte netlink header, a 4-byte `struct nfgenmsg`, and attributes for
 * the table, the set and the elements. In a concatenated key, each field is padded to a multiple of
 * 4 bytes. Element comments use the same encoding as nft(8).
 * Source: linux/netfilter/nfnetlink.h, nf_tables.h.
 */
import type {
  NftSetElement,
  NftSetElementInfo,
  NftSetElementUpdate,
} from '../../core/nftables-types.ts';
import { Netlink } from './netlink.ts';
import { NETLINK_NETFILTER, NetlinkEventSocket } from './netlink-event-socket.ts';
import {
  EMPTY,
  NetlinkWriter,
  NLM_F_CREATE,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  parseAttributeList,
  parseNetlinkAttributes,
  parseStringAttribute,
} from './netlink-message.ts';
import {
  NFGENMSG_BYTES,
  NFT_DATA_ATTRIBUTES,
  NFT_EXPRESSION_ATTRIBUTES,
  NFT_MESSAGES,
  NFT_USERDATA_COMMENT_TYPE,
  NFTA_LIST_ELEM,
} from './nftables-attributes.ts';
import { dataValue, gotoVerdict, NftablesBatch } from './nftables-batch.ts';

const ATTRIBUTE = { table: 1, set: 2, elements: 3 } as const;
const ELEMENT = { key: 1, timeout: 4, userdata: 6, expression: 7 } as const;
const COUNTER_PACKETS = 2;

export class NftablesSetClient {
  readonly #socket = NetlinkEventSocket.open([]);
  readonly #dumpSocket: Netlink;
  readonly #family: number;

  /**
   * Opens the netfilter sockets in the calling thread's network namespace.
   * @param family The address family of the tables, such as 7 for `bridge`.
   */
  constructor(family: number) {
    this.#family = family;
    try {
      this.#dumpSocket = new Netlink(NETLINK_NETFILTER);
    } catch (error) {
      this.#socket.close();
      throw error;
    }
  }

  /** The netlink port ID that identifies this client's changes in nftables events. */
  get portId(): number {
    return this.#socket.portId;
  }

  /**
   * Removes and adds set elements in one transaction. Removing an absent element is not an error.
   * `hooks` lists base chains to create (if `isHooked` is true) or delete in the same transaction.
   * Each base chain has a single `goto` rule that sends all packets to the regular chain named by
   * its `gotoChain` field.
   * @throws {SysError} `ENOENT` if a table, set or chain is missing. In that case, nothing has
   *   changed.
   */
  changeElements({ removed, added, hooks }: NftSetElementUpdate): void {
    const batch = new NftablesBatch(this.#family);
    for (const element of removed) {
      // Deleting an absent element would fail the whole transaction, but adding an existing element
      // is harmless. So add each element just before deleting it.
      this.#write(batch, element, true);
      this.#write(batch, element, false);
    }
    for (const element of added) {
      this.#write(batch, element, true);
    }
    for (const chain of hooks?.chains ?? []) {
      // First make sure that the chain exists and is empty. The next step can then add the rule
      // without duplicating it, or delete the chain without failing.
      batch.addChain(chain).deleteRules(chain);
      if (hooks?.isHooked === true) batch.addRule(chain, [gotoVerdict(chain.gotoChain)]);
      else batch.deleteChain(chain);
    }
    batch.commit(this.#socket, 'update set elements');
  }

  /**
   * Returns the elements of a set.
   * @throws {SysError} `ENOENT` if the set does not exist.
   */
  listElements(set: string, table: string, family = this.#family): NftSetElementInfo[] {
    const request = (): NetlinkWriter =>
      new NetlinkWriter(NFT_MESSAGES.getElements, NLM_F_REQUEST | NLM_F_DUMP)
        .u8(family, 0, 0, 0)
        .attributeText(ATTRIBUTE.table, table)
        .attributeText(ATTRIBUTE.set, set);
    return this.#dumpSocket
      .dump(request, `list set ${set} of ${table}`)
      .flatMap(({ body }) => parseElements(body));
  }

  close(): void {
    this.#dumpSocket.close();
    this.#socket.close();
  }

  #write(batch: NftablesBatch, element: NftSetElement, isNew: boolean): void {
    const { table, set, key, comment, timeoutMs } = element;
    const message = isNew
      ? batch.addMessage(NFT_MESSAGES.newElements, table, NLM_F_CREATE)
      : batch.addMessage(NFT_MESSAGES.deleteElements, table);
    message.attributeText(ATTRIBUTE.set, set).nest(ATTRIBUTE.elements, (list) => {
      list.nest(NFTA_LIST_ELEM, (writer) => {
        writer.nest(ELEMENT.key, dataValue(key));
        if (comment !== undefined && isNew) writer.attribute(ELEMENT.userdata, tlv(comment));
        if (timeoutMs !== undefined && isNew) writer.attribute(ELEMENT.timeout, u64(timeoutMs));
      });
    });
  }
}

function parseElements(body: Buffer): NftSetElementInfo[] {
  const list = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES)).get(ATTRIBUTE.elements);
  return parseAttributeList(list).map((element) => {
    const attributes = parseNetlinkAttributes(element);
    const key =
      parseNetlinkAttributes(attributes.get(ELEMENT.key)).get(NFT_DATA_ATTRIBUTES.value) ?? EMPTY;
    const userdata = attributes.get(ELEMENT.userdata);
    const expression = parseNetlinkAttributes(attributes.get(ELEMENT.expression));
    const counter = parseNetlinkAttributes(expression.get(NFT_EXPRESSION_ATTRIBUTES.data)).get(
      COUNTER_PACKETS,
    );
    return {
      key,
      comment: userdata === undefined ? '' : parseStringAttribute(userdata.subarray(2)),
      packets: counter?.length === 8 ? Number(counter.readBigUInt64BE()) : 0,
      hasTimeout: attributes.has(ELEMENT.timeout),
    };
  });
}

function u64(value: number): Uint8Array {
  const bytes = Buffer.alloc(8);
  bytes.writeBigUInt64BE(BigInt(value));
  return bytes;
}

/** Encodes a comment as `nft` does: a type byte, a length byte and a NUL-terminated string. */
function tlv(comment: string): Uint8Array {
  const text = Buffer.from(`${comment}\0`, 'utf8');
  return Buffer.concat([Uint8Array.of(NFT_USERDATA_COMMENT_TYPE, text.length), text]);
}
