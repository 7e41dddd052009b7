import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;

/**
 * A second server of the same kind, on which `folio admin` runs the commands that pulsar-admin runs on the first.
 *
 * <p>Both tools must have the same status and output. pulsar-admin repeats each query on the twin, which shows that
 * both servers are in the same state.
 */
class Twin {
    static final Pattern STATUS = Pattern.compile("^HTTP (\\d+)");
    /** The values that pulsar-admin prints for the fields that Folio omits. */
    static final Pattern FILLED_IN = Pattern.compile("/.* = (0|0\\.0|-1|false|null|\\[]|\\{}|\"JKS\")");
    /** The commands that `folio admin` does not have. pulsar-admin runs them instead. */
    static final Set<String> MISSING = new TreeSet<>();

    final String name;
    final Compare.Server original;
    final Compare.Server server;
    final String binary;

    Twin(String name, Compare.Server original, String url, String binary) throws Exception {
        this.name = name;
        this.original = original;
        this.server = new Compare.Server(url, original.tokens);
        this.binary = binary;
    }

    /** Runs a command with `folio admin`. Returns null if it does not have the command. */
    Compare.Result runFolioAdmin(String command) throws Exception {
        var words = new ArrayList<>(List.of(binary, "admin", "--admin-url", server.url, "--auth-plugin",
                Compare.TOKEN_PLUGIN, "--auth-params", "file://" + server.tokens.resolve(server.role)));
        words.addAll(server.words(command));
        Path errors = Files.createTempFile("folio-admin", null);
        try {
            var process = new ProcessBuilder(words).redirectError(errors.toFile()).start();
            process.getOutputStream().close();
            var output = new String(process.getInputStream().readAllBytes(), UTF_8);
            // Unlike pulsar-admin, `folio admin` escapes the carriage return in the published properties.
            output = output.replace("\\u000d", "\r");
            int code = process.waitFor();
            server.reason = Files.readString(errors).replace('\n', ' ');
            if (server.reason.contains("is not a command of folio admin")) {
                return null;
            }
            var http = STATUS.matcher(server.reason);
            var failure = code != 1 ? "exit code " + code : http.find() ? http.group(1) : "error";
            return Compare.Result.of(command, code == 0 ? "ok" : failure, output);
        } finally {
            Files.delete(errors);
        }
    }

    /** Runs a step that has just run on the original, and returns the differences that it does not allow. */
    List<String> check(Compare.Step step) throws Exception {
        var command = step.command();
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(Compare.QUERY_SECONDS);
        while (true) {
            var actual = command.startsWith("@") ? null : runFolioAdmin(command);
            if (actual == null) {
                if (!command.startsWith("@")) {
                    MISSING.add(String.join(" ", server.words(command).subList(0, 2)));
                }
                server.run(command);
                return List.of();
            }
            var problems = compare(step, "folio admin", actual);
            if (!Compare.QUERY.matcher(command).matches()) {
                return problems;
            }
            server.run(command);
            problems.addAll(compare(step, "pulsar-admin after folio admin", server.last));
            if (problems.isEmpty() || System.nanoTime() >= deadline) {
                return problems;
            }
            Thread.sleep(250);
            original.run(command);
        }
    }

    List<String> compare(Compare.Step step, String tool, Compare.Result actual) {
        var expected = original.last;
        var differing = Compare.differing(comparable(expected.lines()), comparable(actual.lines()));
        // Folio's keys are in another order than those of Pulsar's classes, by which pulsar-admin prints them.
        boolean isFolio = name.equals("Folio");
        boolean hasLayout = !Compare.SET.matcher(step.command()).matches() && !(isFolio && actual.isJson());
        if (differing.isEmpty() && hasLayout && !layout(expected).equals(layout(actual))) {
            differing.add("the layout differs: " + expected.text() + " against " + actual.text());
        }
        var paths = actual.lines().stream().map(line -> line.split(" = ")[0]).toList();
        differing.removeIf(line -> isFolio && line.startsWith("- ") && FILLED_IN.matcher(line.substring(2)).matches()
                && !paths.contains(line.substring(2).split(" = ")[0]));
        differing.removeIf(line -> step.differences().stream()
                .anyMatch(difference -> difference.allowsBetweenTools(line)));
        differing.replaceAll(line -> tool + " on " + name + ": " + line
                + (line.startsWith("+ status") ? " " + server.reason : ""));
        return differing;
    }

    /** Returns the lines as printed. Those of JSON are sorted, because Java's reflection has no fixed order. */
    static List<String> layout(Compare.Result result) {
        var lines = comparable(result.text());
        return result.isJson() ? lines.stream().map(line -> line.replaceAll(",$", "")).sorted().toList() : lines;
    }

    /** Removes what only Java can print: the stage at which arguments are refused. */
    static List<String> comparable(List<String> lines) {
        return lines.stream().map(line -> line.replaceAll("^status usage$", "status error")).toList();
    }
}
