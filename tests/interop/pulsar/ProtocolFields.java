import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.lang.reflect.ParameterizedType;
import java.util.Locale;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.pulsar.common.api.proto.BaseCommand;
import org.apache.pulsar.common.api.proto.MessageMetadata;
import org.apache.pulsar.common.api.proto.SingleMessageMetadata;

/** Prints the numbers and the name of each field of Pulsar's protocol, once for each place where it can occur. */
public final class ProtocolFields {
    private static final Pattern NUMBER = Pattern.compile("_(\\w+)_FIELD_NUMBER");

    public static void main(String[] arguments) throws ReflectiveOperationException {
        print(BaseCommand.class, "", "");
        print(MessageMetadata.class, "metadata.", "metadata.");
        print(SingleMessageMetadata.class, "batched.", "batched.");
    }

    private static void print(Class<?> message, String numbers, String names) throws ReflectiveOperationException {
        // The generated classes declare the storage of each field before its number.
        Class<?> nested = null;
        for (Field field : message.getDeclaredFields()) {
            Class<?> type = elementType(field);
            boolean isMessage = type.getPackage() == message.getPackage() && !type.isEnum();
            // A message ID can contain another, which is not expanded.
            if (isMessage && type != message && !Modifier.isStatic(field.getModifiers())) {
                nested = type;
            }

            Matcher constant = NUMBER.matcher(field.getName());
            if (!constant.matches()) {
                continue;
            }
            field.setAccessible(true);
            String number = numbers + field.getInt(null);
            String name = names + constant.group(1).toLowerCase(Locale.ROOT);
            System.out.println(number + " " + name);

            if (nested != null) {
                print(nested, number + ".", name + ".");
                nested = null;
            }
        }
    }

    private static Class<?> elementType(Field field) {
        if (field.getGenericType() instanceof ParameterizedType list) {
            return (Class<?>) list.getActualTypeArguments()[0];
        }
        return field.getType().isArray() ? field.getType().getComponentType() : field.getType();
    }
}
