import java.lang.reflect.Field;
import java.util.Collection;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import java.util.stream.Collectors;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.common.configuration.FieldContext;

/** Prints each setting of Pulsar's broker: whether it can change at run time, its name, and its default. */
public final class Settings {
    public static void main(String[] arguments) throws IllegalAccessException {
        ServiceConfiguration defaults = new ServiceConfiguration();
        Map<String, String> lines = new TreeMap<>();
        for (Field field : ServiceConfiguration.class.getDeclaredFields()) {
            FieldContext context = field.getAnnotation(FieldContext.class);
            if (context == null) {
                continue;
            }

            field.setAccessible(true);
            String kind = context.dynamic() ? "dynamic" : "static";
            lines.put(field.getName(), kind + " " + field.getName() + "=" + format(field.get(defaults)));
        }
        lines.values().forEach(System.out::println);
    }

    /** Returns a value as `broker.conf` spells it. */
    private static String format(Object value) {
        return switch (value) {
            case null -> "";
            case Optional<?> optional -> format(optional.orElse(null));
            case Map<?, ?> map -> format(map.entrySet());
            case Collection<?> items -> items.stream().map(Settings::format).sorted().collect(Collectors.joining(","));
            default -> value.toString();
        };
    }
}
