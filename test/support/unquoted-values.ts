/** Finds the shell commands in a source file that contain a value but lack the `sh` tag. */
import { parseSync, type TemplateLiteral, Visitor } from 'oxc-parser';

const PROGRAMS = `apt apt-get cat chmod chown conntrack cp crictl curl dig dnf docker echo ethtool
  firewall-cmd helm ip6tables iptables journalctl kill kubectl ln ls mkdir modprobe mv nft nmcli npm
  ping podman resolvectl rm ss ssh sudo sysctl systemctl tc tcpdump ufw umount virsh weaver`;
/** These three words also start nftables rules and sentences. */
const AMBIGUOUS = ['ip(?! [sd]addr| ttl)', 'bridge(?= link| fdb)', 'weave(?= [a-z-])'];
const START = `(?:${[...PROGRAMS.split(/\s+/), ...AMBIGUOUS].join('|')}) `;
/**
 * Matches a command that is in quotes, is a whole string or an indented line, or follows a colon.
 * A NUL stands for each value. `PROGRAM … failed` is an error message.
 */
const COMMAND = new RegExp(
  `(?<=')${START}[^']*|(?<=")${START}[^"]*|(?<=^|(?<!Usage): |\\n +)${START}(?!.*failed|on ).*`,
  'g',
);

/** Returns the template literals that put a value other than a constant into a command. */
export function findUnquotedValues(path: string, source: string): string[] {
  const tagged = new Set<TemplateLiteral>();
  const found: string[] = [];
  new Visitor({
    TaggedTemplateExpression({ tag, quasi }) {
      if (tag.type === 'Identifier' && tag.name === 'sh') tagged.add(quasi);
    },
    TemplateLiteral(node) {
      const values = node.expressions.map((value) =>
        value.type === 'Identifier' && /^[A-Z][A-Z\d_]+$/.test(value.name) ? 'CONSTANT' : '\0',
      );
      const text = String.raw(
        { raw: node.quasis.map(({ value }) => value.cooked ?? '') },
        ...values,
      );
      if (!tagged.has(node) && text.match(COMMAND)?.some((command) => command.includes('\0')))
        found.push(source.slice(node.start, node.end));
    },
  }).visit(parseSync(path, source).program);
  return found;
}
