<project xmlns="http://maven.apache.org/POM/4.0.0">
 <modelVersion>4.0.0</modelVersion>
 <groupId>example</groupId>
 <artifactId>payment-service</artifactId>
 <version>1</version>
 <dependencies>
  <dependency><groupId>org.apache.artemis</groupId><artifactId>artemis-jakarta-client</artifactId><version>2.58.0</version></dependency>
  <dependency><groupId>org.apache.activemq</groupId><artifactId>activemq-client</artifactId><version>6.4.0</version></dependency>
  <dependency><groupId>org.springframework</groupId><artifactId>spring-jms</artifactId><version>6.2.5</version></dependency>
  <dependency><groupId>org.springframework</groupId><artifactId>spring-context</artifactId><version>6.2.5</version></dependency>
  <dependency><groupId>com.fasterxml.jackson.datatype</groupId><artifactId>jackson-datatype-jsr310</artifactId><version>2.19.1</version></dependency>
  <dependency><groupId>org.postgresql</groupId><artifactId>postgresql</artifactId><version>42.7.5</version></dependency>
 </dependencies>
</project>
