/**
 * Recognises public suffixes, which are domains such as `com` and `co.uk` under which anyone can
 * register a name. The DNS server is authoritative for its whole domain, so using a public suffix
 * as that domain would hide part of the internet.
 *
 * The lists are deliberately incomplete. Existing networks use single-label domains such as
 * `weave`, `lan` and `prod`, and must keep working even if a company has since registered the same
 * label as a top-level domain. Source: IANA Root Zone Database.
 */

const toSet = (words: string): ReadonlySet<string> => new Set(words.trim().split(/\s+/));

const COUNTRY_CODE_TLDS = toSet(`
  ac ad ae af ag ai al am ao aq ar as at au aw ax az ba bb bd be bf bg bh bi bj bm bn bo br bs
  bt bv bw by bz ca cc cd cf cg ch ci ck cl cm cn co cr cu cv cw cx cy cz de dj dk dm do dz ec
  ee eg er es et eu fi fj fk fm fo fr ga gb gd ge gf gg gh gi gl gm gn gp gq gr gs gt gu gw gy
  hk hm hn hr ht hu id ie il im in io iq ir is it je jm jo jp ke kg kh ki km kn kp kr kw ky kz
  la lb lc li lk lr ls lt lu lv ly ma mc md me mg mh mk ml mm mn mo mp mq mr ms mt mu mv mw mx
  my mz na nc ne nf ng ni nl no np nr nu nz om pa pe pf pg ph pk pl pm pn pr ps pt pw py qa re
  ro rs ru rw sa sb sc sd se sg sh si sj sk sl sm sn so sr ss st su sv sx sy sz tc td tf tg th
  tj tk tl tm tn to tr tt tv tw tz ua ug uk us uy uz va vc ve vg vi vn vu wf ws ye yt za zm zw`);

/** The generic top-level domains that are in wide use. */
const GENERIC_TLDS = toSet(`
  aero agency app art asia biz blog cat click cloud club codes com company coop design dev
  digital edu email fun global goog google gov group guru host icu info int jobs life link live
  ltd media mil mobi museum name net network news one online org page pro run services shop site
  social software solutions space store studio systems team tech tel today tools top travel vip
  website wiki work works world xxx xyz zone`);

/** The labels under which many countries register names, as in `co.uk` and `com.au`. */
const SECOND_LEVEL_LABELS = toSet('ac co com edu go gob gov ltd me mil ne net or org');

/** The prefix of an internationalised label (RFC 5890). */
const IDN_PREFIX = 'xn--';

/**
 * Recognises public suffixes, which are domains such as `com` and `co.uk` under which anyone can
 * register a name.
 * @param domain The domain, in lower case and with a trailing dot.
 */
export function isPublicSuffix(domain: string): boolean {
  const [first = '', second, ...rest] = domain.slice(0, -1).split('.');
  if (second === undefined) {
    return COUNTRY_CODE_TLDS.has(first) || GENERIC_TLDS.has(first) || first.startsWith(IDN_PREFIX);
  }
  return rest.length === 0 && SECOND_LEVEL_LABELS.has(first) && COUNTRY_CODE_TLDS.has(second);
}
