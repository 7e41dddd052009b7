import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyPairGenerator;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.apache.pulsar.admin.cli.PulsarAdminTool;
import org.apache.pulsar.client.admin.PulsarAdminException;
import org.apache.pulsar.client.api.AuthenticationFactory;
import org.apache.pulsar.client.api.CompressionType;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.MessageIdAdv;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SubscriptionType;

/**
 * Runs a script of pulsar-admin commands against Pulsar and Folio, and compares the results. Each server
 * also has a {@link Twin}, on which `folio admin` runs the script.
 *
 * <p>Run it with ci/admin. The top of commands.txt describes the script's format.
 */
public class Compare {
    static final String TOKEN_PLUGIN = "org.apache.pulsar.client.impl.auth.AuthenticationToken";
    static final PrintStream REPORT = System.out;
    /** Receives what the commands print. */
    static final ByteArrayOutputStream OUTPUT = new ByteArrayOutputStream();
    static final ObjectMapper JSON = new ObjectMapper().enable(DeserializationFeature.FAIL_ON_TRAILING_TOKENS);
    /** Commands that change nothing. They are repeated for a while, because Pulsar applies some changes late. */
    static final Pattern QUERY = Pattern.compile("\\S+ (get|list|peek|policies|subscriptions|\\S*stats).*");
    static final long QUERY_SECONDS = 5;
    /** Commands that print a set, one element per line. */
    static final Pattern SET = Pattern.compile("\\S+ (list\\S*|topics|subscriptions|permissions|get-clusters)( .*)?");

    /**
     * An intended difference: a line that only Pulsar prints (-), only Folio prints (+), or either may (?); or a line
     * that may differ between pulsar-admin and `folio admin` (~).
     */
    record Difference(char sign, String glob) {
        boolean matches(String line) {
            return (sign == '?' || sign == line.charAt(0)) && hasText(line);
        }

        boolean allowsBetweenTools(String line) {
            return isOptional() && hasText(line);
        }

        boolean isOptional() {
            return sign == '?' || sign == '~';
        }

        boolean hasText(String line) {
            var regex = Arrays.stream(glob.split("\\*", -1)).map(Pattern::quote).collect(Collectors.joining(".*"));
            return line.substring(2).matches(regex);
        }
    }

    /** The status and the normalized output of a command, and that output in its own layout. */
    record Result(List<String> lines, List<String> text) {
        static Result of(String command, String status, String output) {
            var lines = Compare.lines(output, SET.matcher(command).matches());
            lines.replaceAll(Compare::normalize);
            lines.add(0, "status " + status);
            return new Result(lines, output.lines().map(Compare::normalize).toList());
        }

        boolean isJson() {
            return !text.isEmpty() && text.get(0).matches("[{\\[].*");
        }
    }

    record Step(int line, String command, String status, List<Difference> differences) {}

    /** The stock tool, which records the HTTP status of a failure instead of printing its text. */
    static class Tool extends PulsarAdminTool {
        String status;
        String reason;

        Tool(Properties properties) throws Exception {
            super(properties);
            commander.setExecutionExceptionHandler((error, command, parsed) -> {
                status = "error";
                for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                    if (cause instanceof PulsarAdminException http) {
                        status = "" + http.getStatusCode();
                    }
                }
                reason = error.toString();
                return 1;
            });
        }

        void runCommand(List<String> words) {
            status = "usage";
            reason = "";
            if (run(words.toArray(String[]::new))) {
                status = "ok";
            }
        }
    }

    static class Server {
        final String url;
        final Path tokens;
        final Map<String, Tool> tools = new HashMap<>();
        final List<AutoCloseable> connected = new ArrayList<>();
        final PulsarClient client;
        String role = "root";
        String reason = "";
        long ledger;
        Result last;

        Server(String url, Path tokens) throws Exception {
            this.url = url;
            this.tokens = tokens;
            var authentication = AuthenticationFactory.token(token());
            client = PulsarClient.builder().serviceUrl(url).authentication(authentication).build();
        }

        String token() throws Exception {
            return Files.readString(tokens.resolve(role)).strip();
        }

        List<String> words(String command) {
            var quoted = Pattern.compile("'([^']*)'|\\S+").matcher(command.replace("$LEDGER", "" + ledger));
            return quoted.results().map(word -> word.group(word.group(1) == null ? 0 : 1)).toList();
        }

        /** Runs a command or a directive, and returns its status and its normalized output. */
        List<String> run(String command) throws Exception {
            var words = words(command);
            if (command.startsWith("@")) {
                direct(words);
                return List.of("status ok");
            }
            if (!tools.containsKey(role)) {
                var properties = new Properties();
                properties.put("webServiceUrl", url);
                properties.put("authPlugin", TOKEN_PLUGIN);
                properties.put("authParams", "token:" + token());
                tools.put(role, new Tool(properties));
            }
            var tool = tools.get(role);
            OUTPUT.reset();
            tool.runCommand(words);
            reason = tool.reason;
            last = Result.of(command, tool.status, OUTPUT.toString(UTF_8));
            return last.lines;
        }

        void direct(List<String> words) throws Exception {
            switch (words.get(0)) {
                case "@sleep" -> Thread.sleep(Long.parseLong(words.get(1)));
                case "@as" -> role = words.get(1);
                case "@publish" -> publish(words.get(1), Integer.parseInt(words.get(2)), words);
                case "@producer" -> connected.add(
                        client.newProducer().topic(words.get(1)).producerName("producer").create());
                case "@consumer" -> connected.add(client.newConsumer().topic(words.get(1)).consumerName("consumer")
                        .subscriptionName(words.get(2)).subscriptionType(SubscriptionType.valueOf(words.get(3)))
                        .receiverQueueSize(0).subscribe());
                case "@disconnect" -> {
                    for (var each : connected) {
                        each.close();
                    }
                    connected.clear();
                }
                default -> throw new IllegalArgumentException("unknown directive " + words.get(0));
            }
        }

        void publish(String topic, int count, List<String> options) throws Exception {
            var builder = client.newProducer().topic(topic).producerName("publisher")
                    .enableBatching(options.contains("batched")).batchingMaxPublishDelay(1, TimeUnit.MINUTES);
            Arrays.stream(CompressionType.values()).filter(type -> options.contains(type.name()))
                    .forEach(builder::compressionType);
            if (options.contains("encrypted")) {
                var key = KeyPairGenerator.getInstance("RSA").generateKeyPair().getPublic().getEncoded();
                var pem = "-----BEGIN PUBLIC KEY-----\n" + Base64.getMimeEncoder().encodeToString(key)
                        + "\n-----END PUBLIC KEY-----\n";
                builder.addEncryptionKey("key").defaultCryptoKeyReader(
                        "data:application/x-pem-file;base64," + Base64.getEncoder().encodeToString(pem.getBytes()));
            }
            var note = options.contains("unicode") ? "\u2603" : "caf\u00e9 \"\r\nX-Pulsar-producer-name: other";
            var value = options.contains("verbose") ? "x".repeat(9000) : note;
            try (var producer = builder.create()) {
                var receipts = new ArrayList<CompletableFuture<MessageId>>();
                for (int index = 0; index < count; index++) {
                    // The Java client compresses only payloads above 4 KiB.
                    var padding = options.contains("large") ? ".".repeat(5000) : "";
                    receipts.add(producer.newMessage().value(("message " + index + padding).getBytes())
                            .key("key " + index).property("note", value).eventTime(1000 + index).sendAsync());
                }
                producer.flush();
                ledger = ((MessageIdAdv) receipts.get(count - 1).get()).getLedgerId();
            }
        }
    }

    /** Splits output into lines. JSON becomes one `path = value` line for each value, in the order of the paths. */
    static List<String> lines(String output, boolean isSet) {
        var lines = new ArrayList<String>();
        try {
            var json = JSON.readTree(output);
            if (json.isContainerNode()) {
                flatten("", json, lines);
                Collections.sort(lines);
                return lines;
            }
        } catch (JsonProcessingException notJson) {
            // It is compared as text.
        }
        output.lines().map(String::strip).forEach(lines::add);
        if (isSet) {
            Collections.sort(lines);
        }
        return lines;
    }

    static void flatten(String path, JsonNode node, List<String> lines) {
        if (node.isEmpty()) {
            lines.add(path + " = " + node);
        } else if (node.isObject()) {
            node.properties().forEach(field -> flatten(path + "/" + field.getKey(), field.getValue(), lines));
        } else {
            for (int index = 0; index < node.size(); index++) {
                flatten(path + "/" + index, node.get(index), lines);
            }
        }
    }

    /**
     * Replaces what would also differ between two runs on Pulsar: ports, ledger IDs and the current time.
     * Also removes the text of an error, which `topics delete` prints instead of failing.
     */
    static String normalize(String line) {
        return line.replaceAll("(127\\.0\\.0\\.1):\\d+", "$1:PORT")
                .replaceAll("\\d{4}-\\d\\d-\\d\\dT[\\d:.]+(Z|[+-][\\d:]+)|\\b[1-9]\\d{12}\\b", "TIME")
                .replaceAll("^(Failed to delete topic: .*\\$\\w+Exception): .*", "$1")
                .replaceAll("(ledgerId\"?[ =:]+)\\d+", "$1LEDGER")
                .replaceAll("(cursorLedger\"?[ =:]+)[1-9]\\d*", "$1LEDGER")
                .replaceAll("(?<![\\w:])\\d+(:-?\\d+)", "LEDGER$1");
    }

    /** Returns the lines that only `first` has, after "- ", and those that only `second` has, after "+ ". */
    static List<String> differing(List<String> first, List<String> second) {
        var differing = new ArrayList<String>();
        var onlySecond = new ArrayList<>(second);
        for (var line : first) {
            if (!onlySecond.remove(line)) {
                differing.add("- " + line);
            }
        }
        onlySecond.forEach(line -> differing.add("+ " + line));
        return differing;
    }

    /** Returns what the step does not allow: unlisted differences, missing ones, and an unexpected status. */
    static List<String> check(Step step, List<String> pulsar, List<String> folio) {
        var differing = differing(pulsar, folio);
        var problems = new ArrayList<String>();
        if (!pulsar.get(0).equals("status " + step.status)) {
            problems.add("the script expects status " + step.status + ", but Pulsar has " + pulsar.get(0));
        }
        if (differing.isEmpty() && !pulsar.equals(folio)) {
            problems.add("the lines are in another order: " + pulsar + " on Pulsar, " + folio + " on Folio");
        }
        for (var line : differing) {
            if (step.differences.stream().noneMatch(difference -> difference.matches(line))) {
                problems.add(line);
            }
        }
        for (var difference : step.differences) {
            if (!difference.isOptional() && differing.stream().noneMatch(difference::matches)) {
                problems.add("a listed difference did not occur: " + difference.sign + " " + difference.glob);
            }
        }
        return problems;
    }

    static List<Step> parse(Path script) throws Exception {
        var steps = new ArrayList<Step>();
        var groups = new HashMap<String, List<Difference>>();
        List<Difference> current = null;
        int number = 0;
        for (var line : Files.readAllLines(script)) {
            number++;
            var text = line.strip();
            if (text.isEmpty() || text.startsWith("#")) {
                continue;
            }
            if (text.matches("[-+?~] .+") && current != null) {
                current.add(new Difference(text.charAt(0), text.substring(2)));
            } else if (text.startsWith("= ") && current != null && groups.containsKey(text.substring(2))) {
                current.addAll(groups.get(text.substring(2)));
            } else if (!line.startsWith(text)) {
                throw new IllegalArgumentException(script + ":" + number + ": expected a difference or a group");
            } else if (text.startsWith("group ")) {
                groups.put(text.substring("group ".length()), current = new ArrayList<>());
            } else {
                var parts = text.startsWith("!") ? text.substring(1).split(" ", 2) : new String[] {"ok", text};
                steps.add(new Step(number, parts[1], parts[0], current = new ArrayList<>()));
            }
        }
        return steps;
    }

    /** Takes the script, the folder of tokens, the HTTP URLs of Pulsar, Folio and their twins, and `folio`. */
    public static void main(String[] arguments) throws Exception {
        System.setOut(new PrintStream(OUTPUT, true, UTF_8));
        var steps = parse(Path.of(arguments[0]));
        var pulsar = new Server(arguments[2], Path.of(arguments[1]));
        var folio = new Server(arguments[3], Path.of(arguments[1]));
        var twins = List.of(new Twin("Pulsar", pulsar, arguments[4], arguments[6]),
                new Twin("Folio", folio, arguments[5], arguments[6]));
        int commands = 0;
        int intended = 0;
        int failed = 0;
        for (var step : steps) {
            long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(QUERY_SECONDS);
            List<String> problems;
            try {
                problems = check(step, pulsar.run(step.command), folio.run(step.command));
                while (!problems.isEmpty() && QUERY.matcher(step.command).matches() && System.nanoTime() < deadline) {
                    Thread.sleep(250);
                    problems = check(step, pulsar.run(step.command), folio.run(step.command));
                }
                for (var twin : twins) {
                    problems.addAll(twin.check(step));
                }
            } catch (Exception error) {
                problems = List.of(error.toString());
            }
            commands += step.command.startsWith("@") ? 0 : 1;
            intended += step.differences.isEmpty() ? 0 : 1;
            if (!problems.isEmpty()) {
                failed++;
                REPORT.println("line " + step.line + ": " + step.command);
                problems.forEach(problem -> REPORT.println("    " + problem));
                for (var server : List.of(pulsar, folio)) {
                    var name = server == pulsar ? "Pulsar" : "Folio";
                    server.reason.lines().limit(1).forEach(reason -> REPORT.println("    " + name + ": " + reason));
                }
            }
        }
        REPORT.printf("%d commands, %d with listed differences, %d failed%n", commands, intended, failed);
        Twin.MISSING.forEach(command -> REPORT.println("folio admin does not have " + command));
        // The clients' threads would keep the JVM running.
        System.exit(failed == 0 && commands > 0 ? 0 : 1);
    }
}
