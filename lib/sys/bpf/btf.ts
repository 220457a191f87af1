/**
 * Reads the layout of a kernel structure from the kernel's own type information (BTF).
 * Source: Documentation/bpf/btf.rst of the kernel.
 */
import { readFileSync } from 'node:fs';
import { WeaveError } from '../../core/errors.ts';

const BTF_PATH = '/sys/kernel/btf/vmlinux';
const Header = { bytes: 4, typesOffset: 8, typesBytes: 12, namesOffset: 16 } as const;
const TYPE_BYTES = 12;
const MEMBER_BYTES = 12;
const KIND_STRUCT = 4;
const KIND_UNION = 5;
/** The size of the data after a type, by kind: INT, ARRAY, VAR and DECL_TAG. */
const EXTRA_BYTES: Record<number, number> = { 1: 4, 3: 12, 14: 4, 17: 4 };
/** The size of each item after a type: STRUCT, UNION, ENUM, FUNC_PROTO, DATASEC and ENUM64. */
const ITEM_BYTES: Record<number, number> = { 4: 12, 5: 12, 6: 8, 13: 8, 15: 12, 19: 12 };

/**
 * Returns the bit offsets of a structure's fields, which may be in anonymous structures or unions.
 * @throws {Error} If the kernel lacks CONFIG_DEBUG_INFO_BTF, or one of the fields.
 */
export function readKernelBitOffsets<Field extends string>(
  structName: string,
  fields: readonly Field[],
): Record<Field, number> {
  const btf = readFileSync(BTF_PATH);
  const u32 = (at: number): number => btf.readUInt32LE(at);
  const kindOf = (type: number): number => btf.readUInt8(type + 7) & 0x1f;
  const countItems = (type: number): number => btf.readUInt16LE(type + 4);
  const nameOf = (at: number): string => {
    const start = u32(Header.bytes) + u32(Header.namesOffset) + u32(at);
    return btf.toString('latin1', start, btf.indexOf(0, start));
  };
  const first = u32(Header.bytes) + u32(Header.typesOffset);
  const end = first + u32(Header.typesBytes);
  const findType = (matches: (type: number, id: number) => boolean): number => {
    for (let type = first, id = 1; type < end; id++) {
      if (matches(type, id)) return type;
      const kind = kindOf(type);
      type += TYPE_BYTES + (EXTRA_BYTES[kind] ?? 0) + countItems(type) * (ITEM_BYTES[kind] ?? 0);
    }
    throw new WeaveError('bpf-refused', `${BTF_PATH} does not describe ${structName}`);
  };
  const offsets: Record<string, number> = {};
  const addMembers = (type: number, baseBits: number): void => {
    if (kindOf(type) !== KIND_STRUCT && kindOf(type) !== KIND_UNION) return;
    for (let index = 0; index < countItems(type); index++) {
      const member = type + TYPE_BYTES + index * MEMBER_BYTES;
      // The top byte holds the width of a bit field.
      const bits = baseBits + (u32(member + 8) & 0xff_ffff);
      const isMemberType = (_type: number, id: number): boolean => id === u32(member + 4);
      if (nameOf(member) === '') addMembers(findType(isMemberType), bits);
      else offsets[nameOf(member)] = bits;
    }
  };
  const struct = findType((type) => kindOf(type) === KIND_STRUCT && nameOf(type) === structName);
  addMembers(struct, 0);
  const missing = fields.find((field) => !(field in offsets));
  if (missing === undefined) return offsets;
  throw new WeaveError('bpf-refused', `${BTF_PATH} does not describe ${structName}.${missing}`);
}
