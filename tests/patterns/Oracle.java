import java.util.Random;
import java.util.function.Predicate;
import java.util.regex.Pattern;

/**
 * Prints generated patterns with the results of RE2/J and java.util.regex. Arguments: CASES SEED.
 *
 * <p>A line has tab-separated fields: the dialect, the pattern and, if the pattern is valid, pairs
 * of a name and a result. A result is 1 if the whole name matches, or else 0. For Java, each match
 * of find() follows as ";START,GROUP0,GROUP1...". "%" and five hex digits are a code point.
 */
public class Oracle {
    static final String[] PLAIN = words("a a a b b k A . . - _ 1 @ \\w \\d \\. [ab] [^a]");
    // Without \p{Ll}: RE2/J 1.8 folds only some of its letters, so (?i)\p{Ll} matches K but not A.
    static final String[] ITEMS = words("""
        \\W \\D \\s \\S \\h \\H \\v \\V \\n \\t \\e \\cJ \\x61 \\x{e9} \\u0041 \\141 \\0141 \\- \\] \\< \\\\
        \\Qa.\\E \\Q-]\\E \\Q\\E \\pL \\PL \\p{Lu} \\P{Lu} \\p{^N} \\p{Greek} \\p{IsLatin} \\p{Alnum}
        \\p{Lower} \\P{Upper} \\p{Punct} \\p{Space} \\p{IsAlphabetic} \\p{IsLowercase} \\p{gc=Nd}
        a-z A-Z 0-9 +-a \u00e0-\u00ff \u00e9 \u00c9 \u03c3 s - -- & && ~~ ^ ] # [:alpha:] [:^lower:]""");
    static final String[] OTHERS = words("""
        ^ ^ $ $ \\A \\z \\Z \\b \\B \\R (?i) (?i) (?-i) (?s) (?m) (?U) (?x) (?iu) (?d)""");
    static final String[] NOISE = words("( ) [ ] { } \\ * | \\Q \\E \\1 (?<=a) {,2} {01} {2} {2,1} (?)");
    static final String[] GROUPS = words("( ( ( ( (?: (?: (?i: (?<n> (?P<m>");
    static final String[] JAVA_GROUPS = words("(?> (?= (?!"), JAVA_COUNTS = words("*+ ++ ?+ {1,2}+");
    static final String[] COUNTS = words("* * * + + + ? ? *? +? ?? {2} {0} {1,} {0,2} {1,3}? ++");
    static final String LETTERS =
        "aabkABKsz19-_.@&]<{:# \t\n\r\013\u0085\u00a0\u00e9\u00c9\u03a3\u017f\u212a\u0663\u0301";
    static Random random;

    static String[] words(String text) {
        return text.split("\\s+");
    }

    static String pick(String[] choices) {
        return choices[random.nextInt(choices.length)];
    }

    static String characterClass() {
        var text = new StringBuilder(random.nextInt(4) == 0 ? "[^" : "[");
        for (int left = random.nextInt(4); left >= 0; left--) {
            int kind = random.nextInt(20);
            text.append(kind == 0 ? "&&" + characterClass() : pick(kind < 10 ? PLAIN : ITEMS));
        }
        return text + "]";
    }

    static String pattern(int depth) {
        var text = new StringBuilder();
        for (int left = random.nextInt(3); left >= 0; left--) {
            int kind = random.nextInt(depth < 2 ? 50 : 40);
            text.append(kind < 1 ? pick(NOISE)
                : kind < 2 ? " "
                : kind < 8 ? pick(OTHERS)
                : kind < 13 ? pick(ITEMS)
                : kind < 20 ? characterClass()
                : kind < 40 ? pick(PLAIN)
                : pick(GROUPS) + pattern(depth + 1) + ")");
            if (random.nextInt(3) == 0) text.append(pick(COUNTS));
            if (random.nextInt(10) == 0) text.append('|');
        }
        return text.toString();
    }

    /** Nests groups and quantifiers over few letters, which tests the order of backtracking. */
    static String nested(int depth) {
        var text = new StringBuilder();
        for (int left = random.nextInt(2); left >= 0; left--) {
            int kind = random.nextInt(depth < 3 ? 18 : 10);
            text.append(kind < 1 ? pick(OTHERS)
                : kind < 10 ? pick(words("a b . [ab] [^a]"))
                : (kind < 11 ? pick(JAVA_GROUPS) : kind < 13 ? "(?:" : "(") + nested(depth + 1) + ")");
            if (random.nextBoolean()) text.append(pick(random.nextInt(10) == 0 ? JAVA_COUNTS : COUNTS));
            if (random.nextInt(10) == 0) text.append('|');
        }
        return text.toString();
    }

    static String name() {
        String letters = random.nextBoolean() ? LETTERS : "aaabbkA1-_.@";
        var text = new StringBuilder();
        for (int left = random.nextInt(6); left > 0; left--) {
            text.append(letters.charAt(random.nextInt(letters.length())));
        }
        return text.toString();
    }

    static String encode(String text) {
        var encoded = new StringBuilder();
        for (char it : text.toCharArray()) {
            if (it > ' ' && it <= '~') encoded.append(it);
            else encoded.append('%').append(Integer.toHexString(0x100000 + it).substring(1));
        }
        return encoded.toString();
    }

    static String results(String text, boolean isJava) {
        Pattern java;
        Predicate<String> matches;
        try {
            java = isJava ? Pattern.compile(text) : null;
            matches = isJava ? java.asMatchPredicate() : com.google.re2j.Pattern.compile(text)::matches;
        } catch (IllegalArgumentException | com.google.re2j.PatternSyntaxException invalid) {
            return "";
        }
        var line = new StringBuilder();
        for (int index = 0; index < 10; index++) {
            String name = name();
            // Few random names match, so half of the names are searched for.
            for (int left = index % 2 * 30; left > 0 && !matches.test(name); left--) name = name();
            line.append('\t').append(encode(name)).append(matches.test(name) ? "\t1" : "\t0");
            if (!isJava) continue;
            for (var found = java.matcher(name); found.find(); ) {
                line.append(';').append(found.start());
                for (int group = 0; group <= found.groupCount(); group++) {
                    line.append(',').append(found.group(group) == null ? "" : encode(found.group(group)));
                }
            }
        }
        return line.toString();
    }

    public static void main(String[] arguments) {
        random = new Random(Long.parseLong(arguments[1]));
        for (int left = Integer.parseInt(arguments[0]); left > 0; left--) {
            String text = (random.nextInt(4) == 0 ? pick(OTHERS) : "") + (left % 3 == 0 ? nested(0) : pattern(0));
            System.out.println("re2\t" + encode(text) + results(text, false));
            // Before Java 19, \b used Unicode letters, unlike \w.
            if (Runtime.version().feature() < 19 && text.toLowerCase().contains("\\b")) continue;
            try {
                System.out.println("java\t" + encode(text) + results(text, true));
            } catch (NullPointerException failure) {
                System.err.println("Java compiles but cannot match " + text);
            }
        }
    }
}
