/**
 * The command `weave` of the packages: a script that shows the router's status itself, within some
 * milliseconds, and leaves everything else to the program. Node alone takes ten times as long to
 * start. For the same time a join token would stand among its arguments, so it goes another way.
 *
 * Bash can't open the router's Unix socket, which `weave` prefers, so it asks the control API over
 * TCP. The answer counts only if root listens there, since while no router runs any user could, and
 * if that router has this very socket.
 * Source: bash(1), REDIRECTION and `read`; proc(5), `/proc/net/tcp`.
 */
import { DEFAULT_HTTP_ADDRESS, DEFAULT_SOCKET_PATH } from '../../api/defaults.js';
import { SOCKET_HEADER } from '../../api/http-paths.js';
import { STATUS_PAGES } from '../../cli/commands/status.js';

/** As the kernel lists it on the architectures that have packages: the address byte by byte. */
function listedAddress(text: string): string {
  const [ip = '', port = ''] = text.split(':');
  const hex = (value: string, digits: number): string =>
    Number(value).toString(16).toUpperCase().padStart(digits, '0');
  const bytes = ip.split('.').reverse();
  return `${bytes.map((byte) => hex(byte, 2)).join('')}:${hex(port, 4)}`;
}

/** @param program to run for everything else. */
export const weaveCommand = (program: string): string => `#!/bin/bash
# Shows the router's status at once. The program does everything else.
is_roots() {
  local address state uid
  while read -r _ address _ state _ _ _ uid _; do
    if [[ $address == ${listedAddress(DEFAULT_HTTP_ADDRESS)} && $state == 0A ]]; then
      [[ $uid == 0 ]]
      return
    fi
  done </proc/net/tcp
  return 1
}
show_status() {
  local LC_ALL=C page=$1 line length= socket= text
  exec 3<>/dev/tcp/${DEFAULT_HTTP_ADDRESS.replace(':', '/')} && is_roots || return
  printf 'GET /status%s HTTP/1.0\\r\\nHost: ${DEFAULT_HTTP_ADDRESS}\\r\\n\\r\\n' "\${page:+/$page}" >&3
  read -r -t 10 -u 3 line && [[ $line == HTTP/1.?' 200 '* ]] || return
  while read -r -t 10 -u 3 line && line=\${line%$'\\r'} && [[ $line ]]; do
    case \${line,,} in
      content-length:*) length=\${line#*: } ;;
      ${SOCKET_HEADER.toLowerCase()}:*) socket=\${line#*: } ;;
    esac
  done
  [[ $length && $socket == "\${WEAVE_SOCKET:-${DEFAULT_SOCKET_PATH}}" ]] || return
  IFS= read -r -N "$length" -t 10 -u 3 text || return
  if [[ $page ]]; then printf %s "$text"; else printf '\\n%s\\n' "$text"; fi
}
# On a terminal, plain 'weave status' prints a summary, which only the program can format.
if [[ $# -le 2 && $1 == status && (\${2-} || ! -t 1) &&
  \${2-} =~ ^(${[...STATUS_PAGES.keys()].join('|')})?$ && ! \${WEAVE_HTTP_ADDR-} ]]
then
  show_status "\${2-}" 2>/dev/null && exit
  exec 3>&-
fi
if [[ $1 == join && \${3-} == weave-* ]]; then
  # Until the program has started, all users could read the token among its arguments.
  exec ${program} join "$2" "\${@:4}" <<<"$3"
fi
exec ${program} "$@"
`;
